//! Checks clients that OpenAPI Generator writes from the document of a real node. Their cases are in `clients/openapi`.

use crate::driver::Language;
use crate::live::Cluster;
use crate::{Options, Results, cases};

pub(crate) async fn check(options: &Options, results: &mut Results) {
    let cluster = Cluster::start(&options.server, 0).await;
    let with = (Language::new(options, "openapi", None), format!("http://{}", cluster.seeds[0]));
    // One at a time, because the first one installs the generator.
    results.run(("python", "real nodes"), cases![the_python_client_works,], with.clone(), "").await;
    results.run(("go", "real nodes"), cases![the_go_client_compiles,], with, "").await;
}

async fn the_python_client_works((scripts, url): (Language, String)) {
    scripts.run_script("python", &url).await;
}

async fn the_go_client_compiles((scripts, url): (Language, String)) {
    scripts.run_script("go", &url).await;
}
