#!/bin/bash
# A client that cannot use its session ticket should make a full handshake. The tickets of crypto/tls contain the
# client's certificate and its CA, so with RSA 2048 they exceed 1536 bytes. wolfSSL accepts such a ticket of TLS 1.3,
# and its next wolfSSL_connect returns BUFFER_ERROR. A device that keeps its session connects once to a Go server
# with mutual TLS, and then no more.
# Versions: Go 1.26.8, wolfSSL 5.5.4 of Debian 12. Output:
#   ecdsa: full resumed
#   rsa: full error -328
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOPATH=$dir/go GOFLAGS="-modcacherw -trimpath" CGO_ENABLED=0 GOTOOLCHAIN=go1.26.8
[ -d /usr/include/wolfssl ] || apt-get install -y -qq gcc libwolfssl-dev >/dev/null

issue() { openssl req -x509 -newkey "$2" -nodes -subj "/CN=$1" -keyout "$1.key" -out "$1.pem" "${@:3}" 2>/dev/null; }
openssl ecparam -name prime256v1 -out curve
issue ca rsa:2048 -addext keyUsage=keyCertSign
issue server rsa:2048 -CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE
issue rsa rsa:2048 -CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE
issue ecdsa ec:curve -CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE

cat >client.c <<'C'
#include <arpa/inet.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>
#include <wolfssl/options.h>
#include <wolfssl/ssl.h>

int main(int argc, char **argv) { // port, certificate, key
	wolfSSL_Init();
	WOLFSSL_CTX *ctx = wolfSSL_CTX_new(wolfTLSv1_3_client_method());
	wolfSSL_CTX_load_verify_locations(ctx, "ca.pem", NULL);
	wolfSSL_CTX_use_certificate_chain_file(ctx, argv[2]);
	wolfSSL_CTX_use_PrivateKey_file(ctx, argv[3], WOLFSSL_FILETYPE_PEM);
	WOLFSSL_SESSION *session = NULL;
	for (int i = 0; i < 2; i++) {
		struct sockaddr_in to = {AF_INET, htons(atoi(argv[1])), {htonl(INADDR_LOOPBACK)}};
		int fd = socket(AF_INET, SOCK_STREAM, 0), result;
		char text[80];
		if (connect(fd, (struct sockaddr *)&to, sizeof to) != 0)
			return 1;
		WOLFSSL *ssl = wolfSSL_new(ctx);
		wolfSSL_set_fd(ssl, fd);
		if (session)
			wolfSSL_set_session(ssl, session);
		if ((result = wolfSSL_connect(ssl)) != WOLFSSL_SUCCESS || (result = wolfSSL_read(ssl, text, sizeof text)) <= 0)
			printf(" error %d", wolfSSL_get_error(ssl, result));
		else
			printf(wolfSSL_session_reused(ssl) ? " resumed" : " full");
		session = wolfSSL_get1_session(ssl);
		wolfSSL_free(ssl);
		close(fd);
	}
}
C
gcc -o client client.c -lwolfssl

cat >main.go <<'GO'
package main

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log"
	"net"
	"os"
	"os/exec"
)

func main() {
	certificate, err := tls.LoadX509KeyPair("server.pem", "server.key")
	if err != nil {
		log.Fatal(err)
	}
	ca, _ := os.ReadFile("ca.pem")
	config := &tls.Config{Certificates: []tls.Certificate{certificate}, ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: x509.NewCertPool()}
	config.ClientCAs.AppendCertsFromPEM(ca)
	l, err := tls.Listen("tcp", "127.0.0.1:0", config)
	if err != nil {
		log.Fatal(err)
	}
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			c.Write([]byte("hello"))
			c.Close()
		}
	}()
	for _, name := range []string{"ecdsa", "rsa"} {
		out, _ := exec.Command("./client", fmt.Sprint(l.Addr().(*net.TCPAddr).Port), name+".pem", name+".key").Output()
		fmt.Printf("%s:%s\n", name, out)
	}
}
GO
go build -o server main.go

seen=$(timeout 30 ./server)
echo "$seen"
[ "$seen" = "ecdsa: full resumed
rsa: full error -328" ]
