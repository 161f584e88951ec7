//! How stores differ in their listings, redirects and errors.

use super::*;

/// A request for `url` at `server`, with the key `id`.
fn signed(server: &Server, url: &str, id: &str) -> ReadRequest {
    let url = format!("{url}?endpoint={}", server.url(""))
        .parse()
        .unwrap();
    let auth = Auth::Key {
        id: id.to_owned(),
        secret: "a2V5".to_owned(),
        token: None,
        region: None,
    };
    ReadRequest::new(request(normalize(&url).unwrap(), Extent::Probe), Some(auth))
}

fn patient() -> Source {
    Source::new(&SourceConfig::default()).unwrap()
}

async fn listed(request: &ReadRequest) -> Vec<String> {
    let (source, mut paths, mut cursor) = (patient(), Vec::new(), None);
    loop {
        let page = source.list(request, cursor.as_deref()).await.unwrap();
        paths.extend(page.entries.into_iter().map(|it| it.path));
        cursor = page.next;
        if cursor.is_none() || paths.len() > 9 {
            return paths;
        }
    }
}

#[tokio::test]
async fn the_first_version_of_the_listing_suffices() {
    for refusal in [None, Some(400), Some(501)] {
        let server = Server::start(move |asked| {
            if let Some(code) = refusal.filter(|_| asked.contains("list-type")) {
                return status(code, &[]);
            }
            let (key, has_more) = if asked.contains("marker=a%20%2b") {
                ("b", false)
            } else {
                ("a+%2B", true)
            };
            let fields = format!(
                "<IsTruncated>{has_more}</IsTruncated><Contents><Key>{key}</Key></Contents>"
            );
            let body = format!(
                "<ListBucketResult><EncodingType>url</EncodingType>{fields}</ListBucketResult>"
            );
            answer(200, &[], body.as_bytes())
        })
        .await;
        assert_eq!(listed(&signed(&server, "s3://b/", "i")).await, ["a +", "b"]);
    }
}

#[tokio::test]
async fn only_an_empty_marked_blob_is_a_folder() {
    let server = Server::start(|_| {
        let blobs = [("folder", 0, "hdi_isfolder"), ("full", 1, "hdi_isfolder"), ("empty", 0, "Blob")];
        let blobs = blobs.map(|(name, length, mark)| {
            format!("<Blob><Name>{name}</Name><Content-Length>{length}</Content-Length><Metadata><{mark}>true</{mark}></Metadata></Blob>")
        });
        answer(200, &[], format!("<EnumerationResults>{}</EnumerationResults>", blobs.concat()).as_bytes())
    })
    .await;
    assert_eq!(
        listed(&signed(&server, "abs://c/", "i")).await,
        ["full", "empty"]
    );
    assert!(server.asked()[0].contains("include=metadata"));
}

#[tokio::test]
async fn an_object_with_content_is_no_mark_of_a_folder() {
    let server = Server::start(|_| {
        let objects = [("mark/", 0), ("full/", 1)];
        let objects = objects
            .map(|(key, size)| format!("<Contents><Key>{key}</Key><Size>{size}</Size></Contents>"));
        let objects = objects.concat();
        let text = format!(
            "<ListBucketResult><IsTruncated>false</IsTruncated>{objects}</ListBucketResult>"
        );
        answer(200, &[], text.as_bytes())
    })
    .await;
    assert_eq!(listed(&signed(&server, "s3://b/", "i")).await, ["full/."]);
}

#[tokio::test]
async fn a_redirect_corrects_only_a_wrong_region() {
    let server = Server::start(|asked| match asked.split([' ', '/']).nth(2).unwrap() {
        "moved" => good(asked, b"content", "\"1\""),
        region => status(
            307,
            &[
                "Location: /moved",
                &format!("x-amz-bucket-region: {region}"),
            ],
        ),
    })
    .await;
    let read = |url| collect(patient().fetch(signed(&server, url, "i")));
    assert_eq!(
        named_region(&read("s3://eu-west-1/k").await.says()),
        Some("eu-west-1")
    );
    assert_eq!(read("s3://us-east-1/k").await.bytes, b"content");
}

#[tokio::test]
async fn a_reason_is_only_for_its_caller() {
    let server = Server::start(|_| answer(400, &[], b"<Error><Code>Private</Code></Error>")).await;
    let source = patient();
    let outcome = collect(source.fetch(signed(&server, "s3://b/k", "mine"))).await;
    assert!(!outcome.says().contains("Private"));
    let reason = |url, id, status| source.reason(&signed(&server, url, id), status);
    assert_eq!(reason("s3://b/k", "mine", 400).as_deref(), Some("Private"));
    assert_eq!(reason("s3://b/k", "other", 400), None);
    assert_eq!(reason("s3://b/other", "mine", 400), None);
    assert_eq!(reason("s3://b/k", "mine", 403), None);
}
