//! Runs the cases in `cases/requests`. [`kybern_cases::Case`] describes their format.

use crate::custom_resources::create_crd;
use kybern_cases::{Case, Request, Response, Server};
use kybern_testkit::TestServer;
use std::path::Path;

struct Client(TestServer);

impl Server for Client {
    async fn send(&mut self, request: Request) -> Response {
        // The test server has no controller that would establish a definition. Steps, which have a query, need none.
        if request.method == "POST" && request.path.ends_with("/customresourcedefinitions") {
            create_crd(&self.0, &request.body).await;
            return Response { code: 201, body: request.body };
        }
        let builder = http::Request::builder().method(request.method).uri(&request.path);
        let builder = builder.header("authorization", "Bearer admin").header("content-type", request.content_type);
        let response = self.0.http(builder.body(request.body_bytes().into()).expect("a request")).await;
        Response { code: response.code, body: response.json() }
    }
}

#[tokio::test]
async fn requests_get_the_responses_of_kubernetes() {
    let mut failures = Vec::new();
    for (file, cases) in kybern_cases::read_files::<Vec<Case>>(Path::new("cases/requests")).expect("the cases") {
        for case in cases {
            let repeats_applies = true;
            if let Err(error) = case.run(&mut Client(TestServer::start().await), "case", repeats_applies).await {
                failures.push(format!("{file}: {}: {error}", case.name));
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
