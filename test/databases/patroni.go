package main

import (
	_ "embed"
	"fmt"
	"os/exec"
	"strings"
	"syscall"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

//go:embed writers.py
var writersScript string

// patroniConfig is that of the node {n}. Each node reaches etcd at an address of its own, which can be removed.
const patroniConfig = `
scope: shop
name: node{n}
restapi: { listen: "10.0.4.{n}:8008", connect_address: "10.0.4.{n}:8008" }
etcd3: { host: "10.0.9.{n}:2379", use_proxies: true }
watchdog: { mode: "off" }
bootstrap:
  dcs: { ttl: 20, loop_wait: 2, retry_timeout: 5, postgresql: { use_pg_rewind: true } }
  initdb: [no-sync, no-locale]
  pg_hba: [host all all samehost trust, host replication all samehost trust]
postgresql:
  listen: "10.0.4.{n}:5432"
  connect_address: "10.0.4.{n}:5432"
  bin_dir: {bin}
  data_dir: {dir}/node{n}
  pgpass: {dir}/node{n}.pgpass
  authentication: { superuser: { username: postgres }, replication: { username: replicator } }
  basebackup: { checkpoint: fast }
  parameters: { fsync: "off", unix_socket_directories: "", dynamic_shared_memory_type: mmap, wal_keep_size: 256MB }
`

// patroni has three nodes, whose leader changes four times while clients write.
func patroni(s *site) {
	s.do("for n in 1 2 3; do ip address add 10.0.9.$n/32 dev lo; done")
	s.serve("etcd", "etcd --listen-client-urls http://0.0.0.0:2379 --advertise-client-urls http://127.0.0.1:2379")
	nodes := map[string]*exec.Cmd{}
	for _, n := range []string{"1", "2", "3"} {
		s.write("node"+n+".yaml", strings.NewReplacer("{n}", n, "{bin}", s.postgresBin(), "{dir}", s.dir).Replace(patroniConfig))
		nodes[n] = s.startPatroni(n)
		s.await("psql -XAt -U postgres -h 10.0.4."+n+" -c 'select 1'", "^1")
	}
	lbd := s.startRecipe("PostgreSQL with Patroni", "")
	s.awaitReplicas("1")
	s.do("psql -X -U postgres -h 192.0.2.10 -c 'create table writes ()'")
	s.always("readers reach a replica", "psql -XAt -U postgres -h 192.0.2.10 -p 5433 -c 'select pg_is_in_recovery()'", "t")
	s.write("writers.py", writersScript)
	s.serve("writes", python+" writers.py")

	leader := s.changeLeader("Patroni hangs", "1", func() { s.signalPatroni(nodes["1"], syscall.SIGSTOP) })
	s.once("the old leader still accepts direct writes", "psql -X -U postgres -h 10.0.4.1 -c 'insert into writes default values'", "INSERT")
	if s.err == nil {
		lbd.Supervisor.Stop(patience)
	}
	s.startRecipe("PostgreSQL with Patroni", "")
	s.backend("a new lbd without saved results finds it down", "leader/10.0.4.1:5432", "down", "no response")
	s.signalPatroni(nodes["1"], syscall.SIGCONT)
	s.awaitReplicas(leader)
	s.onlyWriter("that start of lbd, and the return of Patroni", leader)

	s.changeLeader("a switchover", leader, func() { s.do("patronictl -c node1.yaml switchover --candidate node1 --force") })
	s.awaitReplicas("1")

	old := s.changeLeader("Patroni loses etcd", "1", func() { s.do("ip address delete 10.0.9.1/32 dev lo") })
	s.do("ip address add 10.0.9.1/32 dev lo")
	s.awaitReplicas(old)

	leader = s.changeLeader("the leader crashes", old, func() { s.kill(nodes[old]) })
	nodes[old] = s.startPatroni(old)
	s.awaitReplicas(leader)
	s.onlyWriter("its return as a replica", leader)
}

// startPatroni starts a node in a PID namespace, so that its server ends with it, as in a crash of the host.
func (s *site) startPatroni(n string) *exec.Cmd {
	c := s.serve("node"+n, "unshare --pid --ipc --mount-proc --kill-child "+asPostgres+"--pdeathsig keep patroni node"+n+".yaml")
	s.hosts = append(s.hosts, c)
	return c
}

// signalPatroni signals Patroni alone. As process 1, it only reaps others, and its first child does the work.
func (s *site) signalPatroni(node *exec.Cmd, signal syscall.Signal) {
	if s.err != nil {
		return
	}
	if family := rig.Family(node.Process.Pid); len(family) < 3 {
		s.err = fmt.Errorf("the processes of a node are %v, want unshare and two of Patroni", family)
	} else {
		s.err = syscall.Kill(family[2], signal)
	}
}

// awaitReplicas waits until both other nodes follow the leader, and lbd reports their roles.
func (s *site) awaitReplicas(leader string) {
	s.await("psql -XAt -U postgres -h 10.0.4."+leader+` -c "select count(*) from pg_stat_replication where state = 'streaming'"`, "^2")
	s.await(s.lbctl("backend list")+" | grep -cE '^(leader/10.0.4."+leader+"|replicas/10.0.4.[^"+leader+"]):5432 +up'", "^3")
	s.await(s.lbctl("backend list")+" | grep -c ' down'", "^3")
}

// changeLeader causes an event while all writers use the old leader, and returns the new one.
func (s *site) changeLeader(event, old string, cause func()) string {
	s.do(": >writes.log")
	s.awaitWriters(old)
	cause()
	others := "[^" + old + "]"
	s.awaitWriters(others)
	leader := s.do(`sed -n 's/.* 10.0.4.\(` + others + `\) accepted/\1/p' writes.log | head -1`)
	s.onlyWriter(event, leader)
	return leader
}

// awaitWriters waits until a node has accepted 20 writes of each of the four writers.
func (s *site) awaitWriters(node string) {
	s.await(`awk '/10.0.4.`+node+` accepted/ && ++n[$2] == 20' writes.log | wc -l`, "^4")
}

// onlyWriter is a step that fails if another server has got a write after the first one that the leader has accepted.
func (s *site) onlyWriter(event, leader string) {
	s.always(event+": no write reaches another server after the new leader", `sort -n writes.log | awk -v leader=10.0.4.`+leader+` '
		$3 == leader && $4 == "accepted" { began = 1 }
		began && $3 != leader { late[$3]++ }
		END { for (server in late) print late[server], "late writes at", server; print began }'`, "1")
}
