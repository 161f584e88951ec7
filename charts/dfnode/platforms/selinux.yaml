# Hosts with Red Hat's SELinux policy, under which an ordinary container cannot write the host's folders.
# SELinux does not confine pods of this type. They still have no capability.
podSecurityContext:
  seLinuxOptions:
    type: spc_t
hostCertificates: /etc/pki/ca-trust/extracted/pem
