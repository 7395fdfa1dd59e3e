"""A certificate authority that is operated with the openssl command line.

    authority.py DIRECTORY create | issue FILE NAME | revoke FILE
"""

import subprocess
import sys
from pathlib import Path

CONFIGURATION = """
[ca]
default_ca = authority
[authority]
certificate = ca.pem
private_key = ca.key
database = index.txt
new_certs_dir = .
rand_serial = yes
crlnumber = crlnumber
unique_subject = no
default_md = sha256
default_days = 2
default_crl_days = 2
policy = names
[names]
commonName = supplied
[client]
basicConstraints = CA:FALSE
extendedKeyUsage = clientAuth
[server]
basicConstraints = CA:FALSE
extendedKeyUsage = serverAuth
subjectAltName = DNS:localhost, IP:127.0.0.1
"""
P256 = "ec -pkeyopt ec_paramgen_curve:P-256"


class Authority:
    def __init__(self, directory: Path) -> None:
        self.directory, self.ca, self.crl = directory, directory / "ca.pem", directory / "crl.pem"

    def openssl(self, line: str) -> None:
        done = subprocess.run(["openssl", *line.split()], cwd=self.directory, capture_output=True, check=False)
        assert done.returncode == 0, f"openssl {line}: {done.stderr.decode()}"

    def create(self) -> "Authority":
        """Also makes an empty revocation list, and the certificate `server`."""
        self.directory.mkdir(exist_ok=True)
        for name, text in [("ca.cnf", CONFIGURATION), ("index.txt", ""), ("crlnumber", "01\n")]:
            (self.directory / name).write_text(text)
        self.openssl(f"req -x509 -newkey {P256} -nodes -keyout ca.key -subj /CN={self.directory.name} -out ca.pem")
        self.issue("server", "localhost", use="server")
        self.publish()
        return self

    def files(self, file: str) -> tuple[Path, Path]:
        return self.directory / f"{file}.pem", self.directory / f"{file}.key"

    def issue(self, file: str, name: str, key: str = P256, use: str = "client") -> None:
        self.openssl(f"req -newkey {key} -nodes -keyout {file}.key -subj /CN={name} -out {file}.csr")
        self.openssl(f"ca -config ca.cnf -batch -extensions {use} -in {file}.csr -out {file}.pem")

    def revoke(self, file: str) -> None:
        self.openssl(f"ca -config ca.cnf -revoke {file}.pem -crl_reason keyCompromise")
        self.publish()

    def publish(self) -> None:
        self.openssl("ca -config ca.cnf -gencrl -out crl.new")
        (self.directory / "crl.new").rename(self.crl)


if __name__ == "__main__":
    getattr(Authority(Path(sys.argv[1])), sys.argv[2])(*sys.argv[3:])
