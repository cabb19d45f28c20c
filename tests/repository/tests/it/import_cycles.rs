//! Detects import cycles between the files, and between the directories, of each crate.
//!
//! An import is any path outside `#[cfg(test)]` that names another module of the crate. A re-export is not an
//! import: it is followed to the module that defines the item.

use std::collections::BTreeMap;

use proc_macro2::{Delimiter, TokenStream, TokenTree};

use crate::workspace::{Graph, files, reachable, read};

/// Path segments; for a module, starting below the crate root.
type ItemPath = Vec<String>;

#[derive(Default)]
struct Module {
    imports: Vec<ItemPath>,
    re_exports: Vec<ItemPath>,
}

fn is(token: &TokenTree, text: &str) -> bool {
    !matches!(token, TokenTree::Group(_)) && token.to_string() == text
}

fn is_block(token: &TokenTree) -> bool {
    matches!(token, TokenTree::Group(group) if group.delimiter() == Delimiter::Brace)
}

impl Module {
    /// Collects the paths in `stream`. Inside a use tree, `prefix` is the path before the braces.
    fn scan(&mut self, stream: TokenStream, prefix: &[String], in_re_export: bool) {
        let mut path = prefix.to_vec();
        let mut public = false;
        let mut re_export = in_re_export;
        let trees: Vec<TokenTree> = stream.into_iter().collect();
        let mut tokens = trees.iter();
        while let Some(token) = tokens.next() {
            match token {
                TokenTree::Group(group)
                    if group.delimiter() == Delimiter::Bracket
                        && group.stream().to_string().replace(' ', "") == "cfg(test)" =>
                {
                    tokens.find(|token| is(token, ";") || is_block(token));
                }
                TokenTree::Group(group) => self.scan(group.stream(), &path, re_export),
                TokenTree::Ident(name) => {
                    re_export |= public && name == "use";
                    public = name == "pub";
                    path.push(name.to_string());
                    if tokens
                        .clone()
                        .take(2)
                        .filter(|token| is(token, ":"))
                        .count()
                        == 2
                    {
                        tokens.nth(1);
                        continue;
                    }

                    self.record(&path, re_export);
                }
                _ if is(token, ";") => re_export = false,
                // A glob or generic arguments end a path.
                _ if path.len() > prefix.len() => self.record(&path, re_export),
                _ => {}
            }
            path.truncate(prefix.len());
        }
    }

    fn record(&mut self, path: &[String], re_export: bool) {
        if path.len() > 1 {
            if re_export {
                &mut self.re_exports
            } else {
                &mut self.imports
            }
            .push(path.to_vec());
        }
    }
}

/// Returns the module that defines `path` as written in module `from`; `from` itself for another crate's path.
fn resolve(modules: &BTreeMap<ItemPath, Module>, from: &[String], path: &[String]) -> ItemPath {
    let mut current = from.to_vec();
    for (index, segment) in path.iter().enumerate() {
        match segment.as_str() {
            "crate" => current.clear(),
            "super" => drop(current.pop()),
            "self" => {}
            _ if modules.contains_key(&[&current, &path[index..=index]].concat()) => {
                current.push(segment.clone());
            }
            _ => {
                let mut re_exports = modules
                    .get(&current)
                    .into_iter()
                    .flat_map(|module| &module.re_exports);
                return match re_exports
                    .find(|target| target.last() == Some(segment) && *target != path)
                {
                    Some(target) => resolve(modules, &current, target),
                    None => current,
                };
            }
        }
    }

    current
}

/// Returns the imports that lie on a cycle, given a crate's files as (path below `src/`, source).
fn cyclic_imports(sources: impl IntoIterator<Item = (String, String)>) -> Vec<String> {
    let mut modules = BTreeMap::<ItemPath, Module>::new();
    for (file, source) in sources {
        let segments = file
            .trim_end_matches(".rs")
            .split('/')
            .filter(|name| !["lib", "mod"].contains(name));
        let module = modules
            .entry(segments.map(str::to_owned).collect())
            .or_default();
        module.scan(source.parse().unwrap(), &[], false);
    }

    // An import connects two entries of the innermost directory that contains both files.
    let mut graph = Graph::new();
    let mut edges = BTreeMap::new();
    for (from, module) in &modules {
        for path in &module.imports {
            let to = resolve(&modules, from, path);
            let depth = from.iter().zip(&to).take_while(|(a, b)| a == b).count();
            let entry =
                |module: &[String]| format!("{:?}{:?}", &module[..depth], module.get(depth));
            if *from != to {
                graph.entry(entry(from)).or_default().insert(entry(&to));
                edges.insert(
                    (entry(from), entry(&to)),
                    format!("/{} uses {}", from.join("/"), path.join("::")),
                );
            }
        }
    }

    edges.retain(|(from, to), _| reachable(&graph, to).contains(from.as_str()));
    edges.into_values().collect()
}

#[test]
fn modules_form_no_cycles() {
    let mut cycles = Vec::new();
    for lib in files("", "lib.rs") {
        let src = lib.trim_end_matches("lib.rs");
        let files = files(src, ".rs")
            .into_iter()
            .filter(|file| !file.ends_with("tests.rs"));
        let imports = cyclic_imports(files.map(|file| (file[src.len()..].to_owned(), read(&file))));
        cycles.extend(imports.iter().map(|import| format!("{src}: {import}")));
    }

    assert!(
        cycles.is_empty(),
        "imports on a cycle:\n{}",
        cycles.join("\n")
    );
}

#[test]
fn detects_each_form_of_cycle() {
    for (source, cyclic) in [
        ("use crate::{a::{A}};", true),
        ("use crate::A;", true),
        ("fn f() { println!(\"{}\", super::super::a::A); }", true),
        ("use crate::a::*;", true),
        ("use super::Parent;", true),
        ("use other::a::A;", false),
        ("#[cfg(test)] mod tests { use crate::A; }", false),
    ] {
        let files = [
            ("lib.rs", "pub use a::A;"),
            ("a.rs", "use crate::b::Parent;"),
            ("b/mod.rs", "pub struct Parent(c::Child);"),
            ("b/c.rs", source),
        ];
        let imports =
            cyclic_imports(files.map(|(file, source)| (file.to_owned(), source.to_owned())));
        assert_eq!(!imports.is_empty(), cyclic, "{source}: {imports:?}");
    }
}
