#!/bin/sh
# Regenerates the test certificates. Needs OpenSSL 3.0 or 3.1; later versions do not issue X.509 v1 by default.
set -eu
out=$(cd "$(dirname "$0")" && pwd)
work=$(mktemp -d)
cd "$work"
touch index
cat > ca.conf <<END
[ca]
default_ca = test
[test]
database = index
new_certs_dir = .
serial = serial
default_md = sha256
default_startdate = 20200101000000Z
default_enddate = 21200101000000Z
policy = policy
[policy]
commonName = supplied
[authority]
basicConstraints = critical, CA:true
[server]
subjectAltName = IP:127.0.0.1, DNS:api.test
END
issue() {
  name=$1
  shift
  openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj "/CN=$name" -keyout "$name.key" -out request
  openssl ca -config ca.conf -batch -notext -rand_serial -keyfile ca.key -in request -out "$name.crt" "$@"
}
issue ca -selfsign -extensions authority
issue server -cert ca.crt -extensions server
issue v1 -cert ca.crt
cp ca.crt server.crt server.key v1.crt v1.key "$out"
rm -r "$work"
