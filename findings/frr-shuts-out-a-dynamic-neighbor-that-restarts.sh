#!/bin/bash
# With "bgp graceful-restart", an expert expects that FRR accepts a neighbor as soon as it has restarted, so that its routes stay.
# FRR does so for a listed neighbor. But it rejects one from "bgp listen range", and tries to connect to it instead. A speaker
# that does not listen, as is usual on servers, thus stays out until the restart time has run out and its routes are gone.
# Operators lose traffic at each restart that was meant to be graceful. Listing the neighbors avoids it.
# Versions: frr 10.7.1 of Debian unstable, with its bird2 as the neighbor, in a temporary folder. Needs root.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

mkdir -p lists/partial cache/archives/partial root
touch status
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror sid main" >sources.list
sid() {
    apt-get -qq -o APT::Sandbox::User=root -o Dir::Etc::sourcelist="$dir/sources.list" -o Dir::Etc::sourceparts=- \
        -o Dir::State::lists="$dir/lists" -o Dir::State::status="$dir/status" -o Dir::Cache="$dir/cache" "$@" >apt.log
}
sid update
sid install -y --download-only --no-install-recommends 'frr=10.7.1*' bird2
for package in cache/archives/*.deb; do dpkg -x "$package" root; done
libs=$dir/root/usr/lib/x86_64-linux-gnu
export run="$libs/ld-linux-x86-64.so.2 --library-path $libs:$libs/frr"
$run root/usr/lib/frr/bgpd --version | sed -n 1p

cat >bird.conf <<'BIRD'
router id 10.0.0.11;
protocol device { }
protocol static { ipv4; route 192.0.2.10/32 blackhole; }
protocol bgp {
    local 10.0.0.11 port 1179 as 65011; # so that FRR cannot connect to it
    neighbor 10.0.0.1 as 65000;
    graceful restart on;
    graceful restart time 15;
    connect delay time 1;
    connect retry time 1;
    error wait time 1, 1;
    ipv4 { import none; export all; };
}
BIRD

# Restarts the neighbor of an FRR with the setting $1, and prints after how many seconds the session is back.
cat >trial <<'TRIAL'
connect() {
    ip netns exec node $run root/usr/sbin/bird -f -R -c bird.conf -s bird.ctl &
    for _ in {1..200}; do
        $run root/usr/sbin/birdc -s bird.ctl show protocols 2>/dev/null | grep -q Established && return
        sleep 0.2
    done
    exit 2
}
cat >bgpd.conf <<FRR
router bgp 65000
 bgp router-id 10.0.0.1
 no bgp ebgp-requires-policy
 bgp graceful-restart
 neighbor nodes peer-group
 neighbor nodes remote-as 65011
 $1
FRR
mount -t tmpfs none /run
mount -t tmpfs none /var/lib
mount --bind root/usr/share /usr/share # for the YANG modules
ip netns add node
ip link add swp1 up type veth peer name eth0 netns node
ip address add 10.0.0.1/24 dev swp1
ip -n node address add 10.0.0.11/24 dev eth0
ip -n node link set eth0 up
$run root/usr/lib/frr/bgpd --no_zebra --skip_runas -f "$PWD/bgpd.conf" -i /run/bgpd.pid --vty_socket /run -P 0 >bgpd.log 2>&1 &
connect
sleep 3
kill -KILL $!
wait $! 2>/dev/null || true
SECONDS=0
connect
echo $SECONDS
TRIAL
trial() { unshare --net --pid --fork --mount-proc bash -e trial "$1"; }
listed=$(trial "neighbor 10.0.0.11 peer-group nodes")
dynamic=$(trial "bgp listen range 10.0.0.0/24 peer-group nodes")
echo "with a restart time of 15 s, a listed neighbor was back after $listed s, and one from a range after $dynamic s"
[ "$listed" -le 8 ] && [ "$dynamic" -ge 14 ]
