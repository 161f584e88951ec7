//! The daemons on the hub: etcd, the API server, the controllers, the scheduler and DNS.

use std::fs;
use std::net::Ipv4Addr;

use serde_json::json;

use super::{Programs, wait_for};
use crate::lab::{Host, Job, Process};
use crate::registries::Authority;

/// The address of the Service `kubernetes`.
const API_SERVICE: Ipv4Addr = Ipv4Addr::new(10, 96, 0, 1);

/// etcd keeps its data in memory, and tolerates a busy machine.
const ETCD: &str = "etcd --data-dir /run/etcd --heartbeat-interval 500 --election-timeout 2500";
const API_SERVER: &str = "kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address $HUB \
    --service-cluster-ip-range 10.96.0.0/16 --tls-cert-file api.pem --tls-private-key-file api.key \
    --token-auth-file tokens --authorization-mode RBAC --kubelet-preferred-address-types InternalIP \
    --service-account-issuer https://kubernetes.default.svc --allow-privileged \
    --service-account-key-file accounts.key --service-account-signing-key-file accounts.key";
/// No host is taken for dead because the machine is busy.
const CONTROLLERS: &str = "kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --secure-port 0 \
    --root-ca-file authority.pem --service-account-private-key-file accounts.key --node-monitor-grace-period 10m \
    --controllers daemonset,deployment,endpointslice,garbagecollector,job,nodelifecycle,replicaset,root-ca-cert-publisher,serviceaccount";
const SCHEDULER: &str =
    "kube-scheduler --kubeconfig kubeconfig --leader-elect=false --secure-port 0";
pub(super) const DNS: &str = "coredns -conf Corefile";

/// Other names get NXDOMAIN, because SERVFAIL would end a resolver's search.
const COREFILE: &str = "cluster.local {
    kubernetes {
        kubeconfig kubeconfig lab
    }
}
. {
    template ANY ANY {
        rcode NXDOMAIN
    }
}
";

/// Starts all daemons but DNS. The hosts wait for the file `ready`.
pub(super) fn start(programs: &Programs, hub: &Host, meanwhile: impl FnOnce()) -> Vec<Process> {
    write_files(programs, hub);
    let mut daemons = vec![programs.start(hub, ETCD), programs.start(hub, API_SERVER)];
    meanwhile();
    wait_for("the API server", || {
        // The API server gives up if etcd starts slowly.
        if !daemons[1].is_running() {
            eprintln!("{}", daemons[1].log().lines().last().unwrap_or_default());
            daemons[1] = programs.start(hub, API_SERVER);
        }
        let ready = programs.command(hub, "kubectl get --raw /readyz");
        Job::new(ready).run().code == Some(0)
    });
    fs::write(programs.dir.join("ready"), "").unwrap();
    daemons.extend([CONTROLLERS, SCHEDULER].map(|line| programs.start(hub, line)));
    daemons
}

/// All components and the tests use one token with all rights.
fn write_files(programs: &Programs, hub: &Host) {
    let write = |name: &str, text: &str| fs::write(programs.dir.join(name), text).unwrap();
    let authority = Authority::create(&programs.dir);
    authority.identify("api", &[], &[hub.v4(), API_SERVICE]);
    write("authority.pem", &authority.pem());
    write("tokens", "lab-token,admin,admin,system:masters\n");
    write("Corefile", COREFILE);
    let cluster = json!({"server": format!("https://{}:6443", hub.v4()), "certificate-authority": "authority.pem"});
    let kubeconfig = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": "lab",
        "contexts": [{"name": "lab", "context": {"cluster": "lab", "user": "admin", "namespace": "kube-system"}}],
        "clusters": [{"name": "lab", "cluster": cluster}],
        "users": [{"name": "admin", "user": {"token": "lab-token"}}],
    });
    write("kubeconfig", &kubeconfig.to_string());
    let key = programs.command(hub, "openssl genrsa -traditional -out accounts.key 2048");
    Job::new(key).run().expect_success("openssl");
}
