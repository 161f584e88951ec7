//! How each kind of source is started, and how a caller names it.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::{ENDPOINT, KEY_ID, SECRET, Store, tool};
use crate::lab::{Process, SOURCE_NAME};
use crate::wait::wait_until;

const HDFS: &str = r#"mkdir -p webapps/{hdfs,datanode,static}
printf 'log4j.%s\n' rootLogger=WARN,e appender.e{=org.apache.log4j.ConsoleAppender,.layout=org.apache.log4j.SimpleLayout} > log-$$
# Hadoop must find an address for the name of its host.
{ echo 127.0.0.1 localhost $(hostname); getent ahostsv4 source.test | sed 's/ .*/ source.test/; q'; } > hosts-$$
hadoop() {
    class=$1; shift
    exec java -Dlog4j.configuration=file:log-$$ -Djdk.net.hosts.file=hosts-$$ \
        -Xmx384m -XX:TieredStopAtLevel=1 -cp ".:$TOOLS/hdfs/lib/*" --add-opens java.base/java.lang=ALL-UNNAMED \
        org.apache.hadoop.hdfs.server.$class -D fs.defaultFS=hdfs://source.test:8020 -D hadoop.tmp.dir=$PWD/state \
        -D dfs.replication=1 -D dfs.namenode.http-address=0.0.0.0:9000 -D dfs.datanode.hostname=source.test \
        -D dfs.namenode.datanode.registration.ip-hostname-check=false -D dfs.permissions.superusergroup=writers \
        -D hadoop.user.group.static.mapping.overrides='dfnodetest=writers' "$@"
}"#;

/// A kind of source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Minio,
    /// A MinIO that checks conditions before rights.
    Minio2024,
    SeaweedFs,
    /// rclone's S3, which ignores `If-Match`.
    RcloneS3,
    WebDav,
    Azurite,
    FakeGcs,
    Hdfs,
    /// A folder on a mount that all hosts have.
    Nas,
    /// SFTP, by the manual's example of a helper.
    Helper,
    /// `stand_in.py`, for this scheme.
    StandIn(&'static str),
    /// That stand-in with the pace of S3: 30 ms to the first byte, and 50 MB/s for each connection.
    PacedS3,
}

impl Kind {
    /// The argument of `upload.py`. `None` if it serves a folder.
    pub(super) const fn upload_protocol(self) -> Option<&'static str> {
        match self {
            Self::Minio | Self::Minio2024 | Self::SeaweedFs => Some("s3"),
            Self::Azurite => Some("azure"),
            Self::FakeGcs => Some("gcs"),
            Self::Hdfs => Some("hdfs"),
            Self::StandIn(_) | Self::PacedS3 => Some("stand-in"),
            Self::RcloneS3 | Self::WebDav | Self::Nas | Self::Helper => None,
        }
    }

    /// The scripts that run its servers.
    fn scripts(self) -> Vec<String> {
        let minio = |folder: &str| {
            format!(
                "MINIO_ROOT_USER={KEY_ID} MINIO_ROOT_PASSWORD={SECRET} MINIO_UPDATE=off MINIO_BROWSER=off \
                 MINIO_CALLHOME_ENABLE=off MINIO_CI_CD=1 exec $TOOLS/{folder}/bin/minio server state --address :9000 --quiet"
            )
        };
        let rclone = |words: &str| {
            format!("exec $TOOLS/conda/bin/rclone serve {words} --addr :9000 --dir-cache-time 0s")
        };
        let login = format!("--user {KEY_ID} --pass {SECRET}");
        let one = match self {
            Self::Minio => minio("conda"),
            Self::Minio2024 => minio("minio-2024"),
            Self::SeaweedFs => format!(
                "mkdir state; AWS_ACCESS_KEY_ID={KEY_ID} AWS_SECRET_ACCESS_KEY={SECRET} exec $TOOLS/seaweedfs/bin/weed mini \
                 -dir=state -ip=127.0.0.1 -ip.bind=0.0.0.0 -s3.port=9000 -admin.ui=false -webdav=false -master.telemetry=false"
            ),
            Self::RcloneS3 => rclone(&format!("s3 . --auth-key {KEY_ID},{SECRET}")),
            Self::WebDav => rclone(&format!("webdav . {login}")),
            Self::Helper => rclone(&format!("sftp . {login}")),
            Self::Azurite => format!(
                "AZURITE_ACCOUNTS={KEY_ID}:{} exec $TOOLS/azurite/node_modules/.bin/azurite-blob --blobHost 0.0.0.0 \
                 --blobPort 9000 --inMemoryPersistence --silent --disableTelemetry --skipApiVersionCheck --disableProductStyleUrl",
                STANDARD.encode(SECRET)
            ),
            Self::FakeGcs => format!(
                "exec $TOOLS/go/fake-gcs-server -scheme http -port 9000 -backend memory -log-level error \
                 -public-host {SOURCE_NAME}:9000"
            ),
            Self::Hdfs => {
                let name_node =
                    "(hadoop namenode.NameNode -format -force); hadoop namenode.NameNode";
                return [name_node, "hadoop datanode.DataNode"]
                    .map(|run| format!("{HDFS}\n{run}"))
                    .into();
            }
            Self::Nas => return Vec::new(),
            Self::StandIn(scheme) => format!("exec python3 stand_in.py {scheme}"),
            Self::PacedS3 => "exec python3 stand_in.py s3 0.03 50e6".to_owned(),
        };
        vec![one]
    }
}

impl Store<'_> {
    pub(super) fn start_servers(&mut self) {
        let folder = self.folder.path();
        fs::write(folder.join("stand_in.py"), include_str!("stand_in.py")).unwrap();
        let helper = folder.join("dfnode-source-rclone");
        // A thread that forks meanwhile would keep a file that this process writes from being executed.
        let example = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../docs/guides/dfnode-source-rclone"
        );
        self.host
            .configure(&format!("cp {example} {}", helper.display()));
        fs::set_permissions(helper, fs::Permissions::from_mode(0o755)).unwrap();
        for (index, script) in self.kind.scripts().iter().enumerate() {
            let mut shell = self.host.command("env");
            shell.args(["-i", "LANG=C.UTF-8", "AWS_EC2_METADATA_DISABLED=true"]);
            shell.arg(format!("PATH={}", std::env::var("PATH").unwrap()));
            shell.arg(format!("HOME={}", folder.display()));
            shell.arg(format!("TOOLS={}", tool("").display()));
            shell.args(["bash", "-ec", &format!("cd; {script}")]);
            let log = folder.join(format!("server-{index}.log"));
            self.processes.push(Process::start(&mut shell, &log));
        }
        // An upload waits for its server by itself.
        if self.kind.upload_protocol().is_none() && self.kind != Kind::Nas {
            let mut sockets = self.host.command("ss");
            sockets.args(["-Hltn", "sport = :9000"]);
            wait_until("the server's start", || {
                !sockets.output().unwrap().stdout.is_empty()
            });
        }
    }

    /// The variables of a caller with `secret`, as words for `export`.
    pub(super) fn variables(&self, secret: &str) -> String {
        let aws = format!(
            "URL=s3://bucket AWS_ENDPOINT_URL={ENDPOINT} AWS_ACCESS_KEY_ID={KEY_ID} AWS_SECRET_ACCESS_KEY={secret}"
        );
        let gcs = format!("URL=gs://bucket STORAGE_EMULATOR_HOST={ENDPOINT}");
        match self.kind {
            Kind::Minio
            | Kind::Minio2024
            | Kind::SeaweedFs
            | Kind::RcloneS3
            | Kind::PacedS3
            | Kind::StandIn("s3") => aws,
            Kind::WebDav => format!("URL=http://{KEY_ID}:{secret}@{SOURCE_NAME}:9000/bucket"),
            Kind::Azurite => format!(
                "URL=abs://bucket AZURE_STORAGE_CONNECTION_STRING='AccountName={KEY_ID};AccountKey={};BlobEndpoint={ENDPOINT}/{KEY_ID}'",
                STANDARD.encode(secret)
            ),
            Kind::FakeGcs => gcs,
            Kind::Hdfs => {
                let user = if secret == SECRET { KEY_ID } else { "nobody" };
                format!("URL=hdfs://{SOURCE_NAME}:9000/bucket HADOOP_USER_NAME={user}")
            }
            Kind::Nas => format!("URL=file://{}", self.folder.path().join("bucket").display()),
            Kind::Helper => format!(
                "URL=rclone://far/bucket RCLONE_CONFIG=/dev/null RCLONE_CONFIG_FAR_TYPE=sftp RCLONE_CONFIG_FAR_PORT=9000 \
                 RCLONE_CONFIG_FAR_HOST={SOURCE_NAME} RCLONE_CONFIG_FAR_USER={KEY_ID} RCLONE_CONFIG_FAR_SHELL_TYPE=none \
                 RCLONE_LOW_LEVEL_RETRIES=1 RCLONE_CONFIG_FAR_PASS=$(rclone obscure {secret})"
            ),
            Kind::StandIn("gs") => format!("{gcs} GOOGLE_OAUTH_ACCESS_TOKEN={secret}"),
            Kind::StandIn("oss") => format!(
                "URL=oss://bucket OSS_ENDPOINT=http://{}:9000 OSS_REGION=cn-hangzhou OSS_ACCESS_KEY_ID={KEY_ID} \
                 OSS_ACCESS_KEY_SECRET={secret}",
                self.host.v4()
            ),
            Kind::StandIn("cos") => format!(
                "URL=cos://bucket COS_ENDPOINT=http://{}:9000 TENCENTCLOUD_SECRET_ID={KEY_ID} TENCENTCLOUD_SECRET_KEY={secret}",
                self.host.v4()
            ),
            Kind::StandIn("obs") => format!(
                "URL=obs://bucket OBS_ENDPOINT=http://{}:9000 OBS_ACCESS_KEY_ID={KEY_ID} OBS_SECRET_ACCESS_KEY={secret}",
                self.host.v4()
            ),
            Kind::StandIn("hf") => {
                format!("URL=hf://owner/gated HF_ENDPOINT={ENDPOINT} HF_TOKEN={secret}")
            }
            Kind::StandIn(scheme) => {
                format!(
                    "URL={scheme}://owner/gated MODELSCOPE_ENDPOINT={ENDPOINT} MODELSCOPE_API_TOKEN={secret}"
                )
            }
        }
    }
}
