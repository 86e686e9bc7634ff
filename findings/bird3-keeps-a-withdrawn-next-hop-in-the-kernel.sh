#!/bin/bash
# With "merge paths", an expert expects that BIRD removes a withdrawn next hop from the kernel's route at once, as BIRD 2 does.
# BIRD 3 does so only until its first periodic scan of the kernel's table. After that, some changes wait for the next scan, by
# default for up to 60 s. Operators see traffic go to a stopped server although birdc shows the right routes, and a test in the
# router's first minute passes. A short "scan time" bounds the delay. This script uses static routes, and scans every 15 s.
# Versions: bird3 3.1.8 of Debian 13, in a temporary folder. Needs root.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

mkdir -p lists/partial cache/archives/partial root
touch status
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror trixie main" >sources.list
trixie() {
    apt-get -qq -o APT::Sandbox::User=root -o Dir::Etc::sourcelist="$dir/sources.list" -o Dir::Etc::sourceparts=- \
        -o Dir::State::lists="$dir/lists" -o Dir::State::status="$dir/status" -o Dir::Cache="$dir/cache" "$@" >apt.log
}
trixie update
trixie install -y --download-only --no-install-recommends 'bird3=3.1.8*'
for package in cache/archives/*.deb; do dpkg -x "$package" root; done
libs=$dir/root/usr/lib/x86_64-linux-gnu
export run="$libs/ld-linux-x86-64.so.2 --library-path $libs"
$run root/usr/sbin/bird --version

cat >bird.conf <<'BIRD'
router id 10.0.0.1;
protocol device { }
protocol kernel { merge paths on; scan time 15; ipv4 { export all; }; }
protocol static node1 { ipv4; route 192.0.2.10/32 via 10.0.0.11; }
protocol static node2 { disabled; ipv4; route 192.0.2.10/32 via 10.0.0.12; }
BIRD

# Withdraws a next hop $1 seconds after the start, and prints for how many seconds the kernel keeps it.
cat >trial <<'TRIAL'
hops() {
    for _ in {1..300}; do
        [ "$(ip route show 192.0.2.10 | grep -c via)" = "$1" ] && return
        sleep 0.1
    done
    exit 2
}
birdc() { $run root/usr/sbin/birdc -s bird.ctl "$@" >/dev/null; }
ip link add eth0 up type veth peer name eth1
ip link set eth1 up
ip address add 10.0.0.1/24 dev eth0
$run root/usr/sbin/bird -f -c bird.conf -s bird.ctl &
hops 1
birdc enable node2
hops 2
sleep "$1"
birdc disable node2
SECONDS=0
hops 1
echo $SECONDS
TRIAL
early=$(unshare --net --pid --fork bash -e trial 2)
late=$(unshare --net --pid --fork bash -e trial 18)
echo "the kernel kept the next hop for $early s before the first periodic scan, and for $late s after it"
[ "$early" -le 2 ] && [ "$late" -ge 6 ]
