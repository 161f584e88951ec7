//! Signed URLs, which differ in signature and expiry but refer to the same file.

use dfnode_tests::servers::scripted::ordinary;

use crate::row::{Downloads, Row};

/// The rows of this theme.
pub(super) const ROWS: &[Row] = &[
    signed(
        "signed-aws-v4",
        "Amazon S3, signature version 4",
        "Amazon S3's API reference, Authenticating Requests: Using Query Parameters",
        "/files/a?X-Amz-Algorithm=AWS4-HMAC-SHA256\
         &X-Amz-Credential=AK{host}%2F2026122{host}%2Feu-west-1%2Fs3%2Faws4_request\
         &X-Amz-Date=2026122{host}T000000Z&X-Amz-Expires=3600&X-Amz-SignedHeaders=host\
         &X-Amz-Security-Token=tok{host}&X-Amz-Signature=aa{host}&x-id=GetObject",
    ),
    signed(
        "signed-aws-v2",
        "S3 and compatible stores, version 2",
        "Hitachi Content Platform's manual, Presigned URLs",
        "/files/a?AWSAccessKeyId=AK&Expires=179000000{host}&Signature=aa{host}%3D",
    ),
    signed(
        "signed-aws-v2-role",
        "the same with temporary credentials",
        "AdRoll/goamz#9",
        "/files/a?AWSAccessKeyId=AK{host}&Expires=179000000{host}&x-amz-security-token=tok{host}\
         &Signature=aa{host}%3D",
    ),
    signed(
        "signed-google-v4",
        "Google Cloud Storage, version 4",
        "Google Cloud Storage's manual, V4 signing process",
        "/files/a?X-Goog-Algorithm=GOOG4-RSA-SHA256\
         &X-Goog-Credential=a{host}%40p.example%2F2026122{host}%2Fauto%2Fstorage%2Fgoog4_request\
         &X-Goog-Date=2026122{host}T000000Z&X-Goog-Expires=3600&X-Goog-SignedHeaders=host\
         &X-Goog-Signature=aa{host}",
    ),
    signed(
        "signed-google-v2",
        "Google Cloud Storage, version 2",
        "Google Cloud Storage's manual, V2 signing process",
        "/files/a?GoogleAccessId=a%40p.example&Expires=179000000{host}&Signature=aa{host}%3D",
    ),
    signed(
        "signed-azure",
        "Azure shared access signature",
        "Azure Storage's SDK, BlobSasQueryParameters",
        "/files/a?sv=2024-08-04&st=2026-12-2{host}T00%3A00%3A00Z&se=2026-12-2{host}T09%3A00%3A00Z&sr=b\
         &sp=r&spr=https&sig=aa{host}%3D",
    ),
    signed(
        "signed-azure-delegation",
        "the same with user delegation",
        "Azure Storage's SDK, BlobSasQueryParameters",
        "/files/a?skoid=1&sktid=2&skt=2026-12-2{host}T00%3A00%3A00Z&ske=2026-12-2{host}T09%3A00%3A00Z\
         &sks=b&skv=2024-08-04&sv=2024-08-04&se=2026-12-2{host}T09%3A00%3A00Z&sr=b&sp=r&sig=aa{host}%3D",
    ),
    signed(
        "signed-cloudfront",
        "CloudFront, canned policy",
        "CloudFront's manual, Create a signed URL using a canned policy",
        "/files/a?Expires=179000000{host}&Signature=aa{host}__&Key-Pair-Id=K1",
    ),
    signed(
        "signed-cloudfront-policy",
        "CloudFront, custom policy",
        "CloudFront's manual, Create a signed URL using a custom policy",
        "/files/a?Policy=eyJ{host}__&Signature=aa{host}__&Key-Pair-Id=K1",
    ),
    signed(
        "signed-alibaba-v1",
        "Alibaba OSS, version 1",
        "Alibaba OSS's manual, Include a V1 signature in a URL",
        "/files/a?OSSAccessKeyId=AK&Expires=179000000{host}&Signature=aa{host}%3D",
    ),
    signed(
        "signed-alibaba-v1-role",
        "the same with temporary credentials",
        "Alibaba OSS's manual, Include a V1 signature in a URL",
        "/files/a?OSSAccessKeyId=STS.{host}&Expires=179000000{host}&Signature=aa{host}%3D\
         &security-token=tok{host}",
    ),
    signed(
        "signed-alibaba-v4",
        "Alibaba OSS, version 4",
        "Alibaba OSS's manual, Include a V4 signature in a URL",
        "/files/a?x-oss-signature-version=OSS4-HMAC-SHA256\
         &x-oss-credential=AK{host}%2F2026122{host}%2Fcn-hangzhou%2Foss%2Faliyun_v4_request\
         &x-oss-date=2026122{host}T000000Z&x-oss-expires=3600&x-oss-signature=aa{host}",
    ),
];

/// Returns a row for an object store that signs URLs like `target`.
const fn signed(
    name: &'static str,
    server: &'static str,
    basis: &'static str,
    target: &'static str,
) -> Row {
    Row::new(
        name,
        server,
        "the file, shared",
        basis,
        Downloads {
            bytes: 3_000_000,
            target,
            copies: [1.2, 1.2, 1.2],
            ..Downloads::of(ordinary)
        },
    )
}
