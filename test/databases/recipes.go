package main

import "fmt"

// redis has a primary and a replica, which is promoted.
func redis(s *site) {
	const server = "redis-server --save '' --requirepass secret --masterauth secret --repl-diskless-sync-delay 0 " +
		"--user check on '>word' +ping +info --bind "
	const cli = "redis-cli --no-auth-warning -a secret -h "
	first := s.serve("first", server+"10.0.4.1")
	s.serve("second", server+"10.0.4.2 --replicaof 10.0.4.1 6379")
	s.await(cli+"10.0.4.2 info replication", "master_link_status:up")
	s.startRecipe("Redis", `
  acl: { check: { redis: { role: replica, user: check, password: word } }, backends: ["10.0.4.2:6379"] }
  none: { check: { redis: any }, backends: ["10.0.4.1:6379"] }
  wrong: { check: { redis: { password: other } }, backends: ["10.0.4.1:6379"] }
  steps:
    check: { tcp: true, steps: [{ send: "AUTH secret\r\n", receive: +OK }, { send_hex: "50 49 4e 47 0d 0a", receive_hex: "2b504f4e47" }] }
    backends: ["10.0.4.1:6379"]
`)
	s.backend("a replica is down for the role primary", "primary/10.0.4.2:6379", "down", "wrong role")
	s.backend("a user with two commands can check the role", "acl/10.0.4.2:6379", "up", "replica")
	s.backend("a missing password is reported", "none/10.0.4.1:6379", "down", "requires a password")
	s.backend("a wrong password is reported", "wrong/10.0.4.1:6379", "down", "wrong user or password")
	s.backend("a dialogue in steps passes", "steps/10.0.4.1:6379", "up", "received")
	s.backend("the primary is up", "primary/10.0.4.1:6379", "up", "primary")
	s.always("all writes reach the primary", cli+"192.0.2.10 set key before", "OK")
	s.await(cli+"10.0.4.2 get key", "before")
	s.step("readers reach the replica", cli+"192.0.2.10 -p 6380 role", "^slave")
	s.kill(first)
	s.do(cli + "10.0.4.2 replicaof no one")
	s.step("the promoted replica serves the data", cli+"192.0.2.10 get key", "before")
	s.serve("first-again", server+"10.0.4.1")
	s.step("the old primary returns as a primary, which is a problem", s.lbctl("status"), "more than one primary")
	s.always("it gets no clients", cli+"192.0.2.10 config get bind | tail -1", "10.0.4.2")
	s.do(cli + "10.0.4.1 replicaof 10.0.4.2 6379")
	s.backend("as a replica it is down", "primary/10.0.4.1:6379", "down", "wrong role")
	s.always("all writes reach the new primary", cli+"192.0.2.10 set key after", "OK")
}

// mariaDB has a primary and an idle backup. MariaDB counts incomplete handshakes only of hosts with a name, other than
// localhost. Each pool has its own source address, and the limit is 3 instead of 100.
func mariaDB(s *site) {
	defer s.setHosts("192.0.2.%d node%[1]d.example", 7)()
	s.do(`for i in 1 2 3 4 5 6 7; do ip address add 192.0.2.$i/32 dev lo; done
		openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=db -days 2 -keyout db.key -out db.pem
		printf 'create user %s;\n' lbd_check "app identified by 'secret'" "tls identified by 'secret' require ssl" >init.sql`)
	start := func(name, address, more string) func() {
		options := ` --no-defaults --basedir="$(dirname "$(command -v mariadbd)")/.." --user=root --innodb-log-file-size=4M --datadir=$PWD/` + name
		s.do("mariadb-install-db" + options + " --skip-test-db --force")
		c := s.serve(name,
			fmt.Sprintf("mariadbd%s --socket=$PWD/%s.sock --bind-address=%s --init-file=$PWD/init.sql --max-connect-errors=3 %s",
				options, name, address, more))
		s.await("cat "+name+".log", "ready for connections")
		return func() { s.kill(c) }
	}
	killPrimary := start("primary", "10.0.4.5", "--ssl-cert=$PWD/db.pem --ssl-key=$PWD/db.key")
	start("backup", "10.0.4.6", "--read-only")
	s.startRecipe("MariaDB", `
  right: { bind: 192.0.2.2, check: { mysql: lbd_check, interval: 100ms }, backends: ["10.0.4.6:3306"] }
  writer: { check: { mysql: { user: app, password: secret, role: primary } }, backends: ["10.0.4.5:3306", "10.0.4.6:3306"] }
  tls: { bind: 192.0.2.7, check: { mysql: { user: tls, password: secret }, tls: true }, backends: ["10.0.4.5:3306", "10.0.4.6:3306"] }
  wrong: { bind: 192.0.2.3, check: { mysql: { user: app, password: other }, interval: 100ms }, backends: ["10.0.4.6:3306"] }
  unknown: { bind: 192.0.2.4, check: { mysql: nobody, interval: 100ms }, backends: ["10.0.4.6:3306"] }
  plain: { bind: 192.0.2.5, check: { tcp: true, interval: 100ms }, backends: ["10.0.4.6:3306"] }
  banner: { bind: 192.0.2.6, check: { tcp: true, receive: MariaDB, interval: 100ms }, backends: ["10.0.4.5:3306"] }
`)
	client := "mariadb --no-defaults -h 192.0.2.10 -u app -psecret --skip-ssl -N -e 'select @@bind_address'"
	s.backend("a writable server is a primary", "writer/10.0.4.5:3306", "up", "primary")
	s.backend("a read-only server is not", "writer/10.0.4.6:3306", "down", "wrong role")
	s.backend("a user that requires TLS signs in", "tls/10.0.4.5:3306", "up", "accepts clients")
	s.backend("a server without TLS is reported", "tls/10.0.4.6:3306", "down", "does not support TLS")
	s.backend("a wrong password is reported", "wrong/10.0.4.6:3306", "down", "1045")
	s.backend("the first server is up", "db/10.0.4.5:3306", "up", "accepts clients")
	s.always("clients reach the primary", client, "10.0.4.5")
	greeting := `python3 -c "import socket; print(socket.create_connection(('10.0.4.%d', 3306), 9, ('192.0.2.%d', 0)).recv(200))"`
	s.step("a check that only reads the greeting gets its host blocked", fmt.Sprintf(greeting, 5, 6), "is blocked")
	s.await("grep -c \"Access denied for user 'app'\" backup.log", `\d{3}`)
	for i, check := range []string{"the right user", "a wrong password", "an unknown user", "a plain tcp check"} {
		s.step("100 checks with "+check+" block no host", fmt.Sprintf(greeting, 6, 2+i), "mysql_native_password")
	}
	killPrimary()
	s.backend("the dead primary is down", "db/10.0.4.5:3306", "down", "refused")
	s.always("clients reach the backup, which had only got checks", client, "10.0.4.6")
}

// postgres has a primary and a standby, which is promoted, behind a tls listener.
func postgres(s *site) {
	bin := asPostgres + s.postgresBin() + "/"
	local := "psql -XAt -h " + s.dir + " -U postgres -p "
	s.do(bin + `initdb --no-sync --no-locale -D first
		printf '%s\n' 'local all all trust' 'local replication all trust' 'host all old samehost md5' 'host all plain samehost password' \
			'hostssl all tls samehost trust' 'host all app samehost scram-sha-256' >first/pg_hba.conf
		openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=db -days 2 -keyout first/server.key -out first/server.crt
		chown postgres first/server.*`)
	s.serve("first", bin+"postgres -F -l -D first -k $PWD -p 5432")
	s.await(local+"5432 -c 'select 1'", "^1")
	s.do(local + `5432 -c "create user app password 'secret'; create user plain password 'secret'; create user tls;
		set password_encryption = md5; create user old password 'secret'"`)
	s.do(bin + "pg_basebackup -h $PWD -D second -R -N -c fast")
	s.serve("second", bin+"postgres -F -D second -k $PWD -p 5433")
	s.await(local+"5433 -c 'select 1'", "^1")
	port := s.startLBD(postgresConfig)
	s.backend("scram-sha-256 signs in at the primary", "writer/127.0.0.1:5432", "up", "primary")
	s.backend("a standby is down for the role primary", "writer/127.0.0.1:5433", "down", "wrong role")
	s.backend("md5 signs in at the standby", "md5/127.0.0.1:5433", "up", "replica")
	s.backend("a plain password signs in", "plain/127.0.0.1:5432", "up", "accepts clients")
	s.backend("a check with TLS signs in", "tls/127.0.0.1:5432", "up", "accepts clients")
	s.backend("a check without a password passes", "all/127.0.0.1:5433", "up", "requests a password")
	s.backend("a wrong password is reported", "wrong/127.0.0.1:5432", "down", "28P01")
	target := " -XAt 'hostaddr=127.0.0.1 user=app password=secret dbname=postgres port=" + port
	for _, client := range []struct{ name, command string }{
		{"the default negotiation", "psql" + target},
		{"the default negotiation of version 17", *psql + target},
		{"direct TLS", *psql + target + " sslmode=require sslnegotiation=direct"},
	} {
		s.always("a client with "+client.name+" reaches the primary", client.command+" host=db.example' -c 'show port'", "5432")
		s.always("it cancels a query in a pool of two", client.command+` host=all.example' -c 'select pg_sleep(100)' >out 2>&1 &
			for i in $(seq 600); do
				for port in 5432 5433; do `+local+`$port -c 'select wait_event from pg_stat_activity'; done | grep -q PgSleep && break
			done
			kill -INT $!; wait; grep -o 'canceling statement' out`, "canceling statement")
	}
	s.step("a client without TLS gets the reason", "psql"+target+" sslmode=disable' -c ''", "this port requires TLS")
	s.do(bin + "pg_ctl -D first stop -m fast && " + bin + "pg_ctl -D second promote")
	s.backend("the stopped primary is down", "writer/127.0.0.1:5432", "down", "refused")
	s.backend("the promoted standby is up", "writer/127.0.0.1:5433", "up", "primary")
	s.always("clients reach it", "psql"+target+" host=db.example' -c 'show port'", "5433")
}

const postgresConfig = `
listeners:
  db:
    bind: "127.0.0.1:{port}"
    protocol: tls
    tls: { certificates: [{ cert: "{dir}/cert.pem", key: "{dir}/cert.key" }], alpn: postgresql }
    server_names: { db.example: writer, all.example: all }
pools:
  writer:
    balance: first
    check: { postgres: { user: app, password: secret, role: primary } }
    backends: ["127.0.0.1:5432", "127.0.0.1:5433"]
  all: { check: { postgres: app }, backends: ["127.0.0.1:5432", "127.0.0.1:5433"] }
  md5: { check: { postgres: { user: old, password: secret, role: replica } }, backends: ["127.0.0.1:5433"] }
  plain: { check: { postgres: { user: plain, password: secret } }, backends: ["127.0.0.1:5432"] }
  tls: { check: { postgres: tls, tls: true }, backends: ["127.0.0.1:5432"] }
  wrong: { check: { postgres: { user: app, password: other } }, backends: ["127.0.0.1:5432"] }
`
