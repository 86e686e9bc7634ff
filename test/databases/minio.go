package main

import (
	_ "embed"
	"fmt"
	"os/exec"
	"syscall"
)

//go:embed s3.py
var s3Script string

// minio has four servers. Each needs a network namespace, because it finds its own drive by its addresses.
func minio(s *site) {
	s.do(`mkdir -p /run/netns && mount -t tmpfs none /run/netns
		ip link add servers up type bridge && ip address add 10.0.5.254/24 dev servers
		for n in 1 2 3 4; do
			ip netns add minio$n && ip link add minio$n up master servers type veth peer eth0 netns minio$n
			ip -n minio$n address add 10.0.5.$n/24 dev eth0 && ip -n minio$n link set eth0 up && ip -n minio$n link set lo up
		done`)
	defer s.setHosts("10.0.5.%d minio%[1]d", 4)()
	var last *exec.Cmd
	for n := 1; n <= 4; n++ {
		last = s.startMinIO(n)
	}
	s.startRecipe("MinIO", "")
	for n := 1; n <= 4; n++ {
		s.backend(fmt.Sprintf("the name minio%d is a backend", n), fmt.Sprintf("minio/10.0.5.%d:9000", n), "up", "status 200")
	}
	const mc = "MC_HOST_lbd=http://admin:password@192.0.2.10:9000 mc --config-dir mc --quiet "
	s.await(mc+"admin info lbd", "4 drives online")
	s.do(mc + "mb lbd/files && head -c 40M /dev/urandom >large")
	s.once("mc uploads in signed chunks and parts, with metadata", mc+"cp --attr build_id=7 large 'lbd/files/a b+c%2F;ä' >/dev/null && "+
		mc+"stat 'lbd/files/a b+c%2F;ä'", `(?is)ETag +: \w+-3\b.*build_id: 7`)
	s.once("mc downloads the same bytes", mc+"cat 'lbd/files/a b+c%2F;ä' | cmp - large", "^$")
	s.write("s3.py", s3Script)
	for _, c := range []struct{ claim, function string }{
		{"boto3 uploads in parts and downloads in ranges", "multipart"},
		{"presigned URLs work, and a changed one is rejected", "presigned"},
		{"a metadata key keeps its underscore", "metadata"},
		{"object names arrive unchanged", "names"},
		{"empty and rejected uploads leave the connection usable", "expect_continue"},
	} {
		s.once(c.claim, python+" s3.py "+c.function, "^$")
	}

	s.serve("load", python+" s3.py load")
	busy := func() {
		s.do("cat load.log >>all.log; : >load.log")
		s.await("grep -c ^ok load.log", `\d{3}`)
	}
	busy()
	if s.err == nil {
		s.err = last.Process.Signal(syscall.SIGTERM)
	}
	s.backend("a server that is stopped under load is down", "minio/10.0.5.4:9000", "down", "refused")
	busy()
	s.startMinIO(4)
	s.backend("it returns", "minio/10.0.5.4:9000", "up", "status 200")
	busy()
	s.once("no request has failed, although the client repeats none", "! grep -v ^ok all.log load.log", "^$")
}

// startMinIO starts a server. MINIO_CI_CD permits a drive on the root file system.
func (s *site) startMinIO(n int) *exec.Cmd {
	const drives = "$(for n in 1 2 3 4; do echo http://minio$n:9000$PWD/drive$n; done)"
	return s.serve(fmt.Sprint("minio", n), fmt.Sprintf("ip netns exec minio%d env MINIO_CI_CD=1 MINIO_UPDATE=off MINIO_BROWSER=off "+
		"MINIO_ROOT_USER=admin MINIO_ROOT_PASSWORD=password minio server --certs-dir certs %s", n, drives))
}
