# EKS with Amazon Linux 2023, whose /etc/ssl/certs holds only links.
hostCertificates: /etc/pki/ca-trust/extracted/pem
