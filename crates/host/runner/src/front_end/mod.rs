//! Turns `static` into an ordinary application that runs the host's nginx, with the paths of nginx's own image.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use dujiang_api::application::paths::NGINX_PAGES;
use dujiang_release::front_end::FrontEnd;
use dujiang_release::project::Project;
use dujiang_service::files;
use serde_json::{Value, json};

use crate::assembly::Assembly;
use crate::error::RunError;

/// The directory of a release with the generated files.
const NGINX_DIR: &str = ".nginx";

/// A configuration that was written for the image names the image's log files.
const START: &str = "[ -x /usr/sbin/nginx ] || { echo 'the host has no nginx; an operator must install it' >&2; exit 1; }
ln -sf /dev/stdout /var/log/nginx/access.log
ln -sf /dev/stderr /var/log/nginx/error.log
exec /usr/sbin/nginx -g 'daemon off;'";

pub(crate) fn assemble(
    project: &Project,
    front_end: &FrontEnd,
    dir: &Path,
) -> Result<Assembly, RunError> {
    let mut mounts = project.mounts.clone();
    if let Some(pages) = &front_end.dir {
        if !dir.join(pages).join("index.html").is_file() {
            return Err(RunError::NoIndex { dir: pages.clone() });
        }
        mounts.insert(NGINX_PAGES.to_owned(), pages.clone());
    }

    let ports = if project.ports.is_empty() {
        &[80]
    } else {
        &project.ports[..]
    };
    files::remove_dir(&dir.join(NGINX_DIR))?;
    fs::create_dir(dir.join(NGINX_DIR))?;
    for (place, name, text) in [
        ("/etc/nginx", "nginx.conf", include_str!("nginx.conf")),
        (
            "/etc/nginx/conf.d",
            "default.conf",
            &server(front_end, ports[0]),
        ),
    ] {
        let target = format!("{place}/{name}");
        if !mounts.keys().any(|own| Path::new(&target).starts_with(own)) {
            let source = format!("{NGINX_DIR}/{name}");
            fs::write(dir.join(&source), text)?;
            mounts.insert(target, source);
        }
    }

    let mut fields = project.document.clone();
    fields.insert("mounts".to_owned(), json!(mounts));
    fields.insert("ports".to_owned(), json!(ports));
    fields.insert("command".to_owned(), json!(["/bin/sh", "-ec", START]));
    // The timers in the pages run in browsers.
    fields.insert("idempotent_timers".to_owned(), true.into());
    fields.entry("singleton").or_insert(false.into());
    for path in ["/var/lib/nginx", "/var/log/nginx"] {
        fields.entry("paths").or_insert(Value::Null)[path] = "scratch".into();
    }
    Assembly::derive(fields, dir)
}

fn server(front_end: &FrontEnd, port: u16) -> String {
    let mut proxies = String::new();
    for (prefix, url) in &front_end.proxy {
        let _ = writeln!(proxies, "    location ^~ {prefix} {{ proxy_pass {url}; }}");
    }
    format!(
        include_str!("server.conf"),
        port = port,
        pages = NGINX_PAGES,
        proxies = proxies
    )
}
