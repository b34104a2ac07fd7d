//! Checks that the files of the facade, the stores, the engine, the service, the CLI and the testing crates use
//! each other in one direction only.

use std::{collections::BTreeMap, fs, path::Path};

/// The files that each file imports, by their modules.
type Imports = BTreeMap<String, Vec<String>>;

#[test]
fn in_the_facade_only_locks_and_its_requests_need_each_other() {
    const REQUESTS: [&str; 7] = ["election", "fence", "lock", "members", "once", "scope", "semaphore"];
    let module = |file: &String| {
        let module = file.split("::").next().unwrap();
        String::from(if REQUESTS.contains(&module) { "locks" } else { module })
    };
    let mut files = imports_of_crate(Path::new(env!("CARGO_MANIFEST_DIR")));
    let mut modules = Imports::new();
    for (file, used) in &files {
        modules.entry(module(file)).or_default().extend(used.iter().map(module).filter(|used| *used != module(file)));
    }
    assert_eq!(any_circle(&modules), None);
    assert_eq!(modules["calendar"], ["os"]);
    files.values_mut().for_each(|used| used.retain(|file| file.starts_with("scheduler")));
    assert_eq!(any_circle(&files), None);
}

#[test]
fn no_two_files_of_a_store_need_each_other() {
    for store in fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../stores")).unwrap() {
        let store = store.unwrap().path();
        assert_eq!(any_circle(&imports_of_crate(&store)), None, "in {}", store.display());
    }
}

#[test]
fn no_two_files_of_the_engine_need_each_other() {
    let mut imports = imports_of_crate(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../core"));
    let is_in_engine = |file: &String| file.starts_with("stores::engine");
    imports.retain(|file, _| is_in_engine(file));
    imports.values_mut().for_each(|used| used.retain(is_in_engine));
    assert!(imports["stores::engine::writing"].iter().any(|file| file == "stores::engine::starvation"));
    assert_eq!(any_circle(&imports), None);
}

#[test]
fn no_two_files_of_the_service_need_each_other() {
    assert_eq!(any_circle(&imports_of_crate(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../serve"))), None);
}

#[test]
fn no_two_files_of_the_cli_need_each_other() {
    let mut imports = imports_of_crate(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../cli"));
    assert!(imports["arguments"].iter().any(|file| file == "arguments::values"));
    // The parts of these modules use what the module's own file defines.
    for whole in ["running::guardian", "running::supervisor"] {
        let parts = imports.iter_mut().filter(|(file, _)| file.starts_with(whole));
        parts.for_each(|(_, used)| used.retain(|file| file != whole));
    }
    assert_eq!(any_circle(&imports), None);
    for (file, used) in imports.iter().filter(|(file, _)| *file != "commands") {
        let foreign = used.iter().find(|used| subcommand(used).is_some() && subcommand(used) != subcommand(file));
        assert_eq!(foreign, None, "{file} uses a subcommand; move the shared code out of `commands`");
        assert!(subcommand(file).is_none() || used.iter().all(|used| used != "commands"), "{file} uses `commands`");
    }
}

/// The layers are those that `main.rs` lists. This also finds a circle through a file that its parent only declares.
#[test]
fn a_layer_of_the_cli_uses_only_those_below_it() {
    const LAYERS: &str =
        "main pages command_line commands running listing database acquiring runtime arguments output os";
    let depth = |file: &str| {
        let module = file.split("::").next().unwrap();
        LAYERS.split(' ').position(|layer| layer == module).unwrap_or_else(|| panic!("{module} has no layer"))
    };

    for (file, used) in imports_of_crate(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../cli")) {
        let above = used.iter().find(|used| depth(used) < depth(&file));
        assert_eq!(above, None, "{file} uses a layer above its own; move the shared code down");
    }
}

#[test]
fn no_two_files_of_a_testing_crate_need_each_other() {
    let laboratory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../laboratory");
    let testing = laboratory.with_file_name("testing");
    assert!(imports_of_crate(&laboratory.join("bench"))["work::taking"].iter().any(|file| file == "rounds"));
    // That file imports `crate::Stop`, which `lib.rs` exports.
    assert!(imports_of_crate(&laboratory.join("lab"))["storm::cloud"].iter().any(|file| file == "stop"));
    for folder in fs::read_dir(laboratory).unwrap().chain(fs::read_dir(testing).unwrap()) {
        let folder = folder.unwrap().path();
        assert_eq!(any_circle(&imports_of_crate(&folder)), None, "in {}", folder.display());
    }
}

/// The subcommand that a file belongs to.
fn subcommand(file: &str) -> Option<&str> {
    file.strip_prefix("commands::")?.split("::").next()
}

fn imports_of_crate(folder: &Path) -> Imports {
    let mut files = BTreeMap::new();
    read(&folder.join("src"), "", &mut files);
    let exports = exports(&files.remove("lib").unwrap_or_default());
    files.iter().map(|(module, text)| (module.clone(), imports(module, text, &files, &exports))).collect()
}

/// The paths behind the lines `pub use …` of `lib.rs`. That file stands above all others, and only passes these on.
fn exports(lib: &str) -> Vec<String> {
    let statements = lib.split("\npub use ").skip(1).filter_map(|rest| rest.split(';').next());
    statements.flat_map(names).map(|path| path.replace("crate::", "").replace("self::", "")).collect()
}

fn any_circle(imports: &Imports) -> Option<Vec<String>> {
    let mut done = Vec::new();
    imports.keys().find_map(|module| circle(&mut vec![module], imports, &mut done))
}

/// Collects the files below a folder, without their unit tests.
fn read(folder: &Path, parent: &str, files: &mut BTreeMap<String, String>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let module = format!("{parent}{}", path.file_stem().unwrap().to_str().unwrap());
        if path.is_dir() {
            read(&path, &format!("{module}::"), files);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(path).unwrap().replace("#[cfg(test)]\nmod tests;", "");
            files.insert(module, text.split("#[cfg(test)]").next().unwrap().to_owned());
        }
    }
}

/// The files behind the lines `use crate::…`, `use self::…` and `use super::…`, and behind paths from `crate::`.
fn imports(module: &str, text: &str, files: &BTreeMap<String, String>, exports: &[String]) -> Vec<String> {
    let parent = module.rsplit_once("::").map(|(parent, _)| format!("{parent}::")).unwrap_or_default();
    let text = text.replace("use self::", &format!("use crate::{module}::"));
    let text = text.replace("use super::", &format!("use crate::{parent}"));
    let statements = text.split("use crate::").skip(1).filter_map(|rest| rest.split(';').next());
    let code = text.lines().filter(|line| !line.contains("use crate::") && !line.trim_start().starts_with("//"));
    let paths = code.flat_map(|line| line.split("crate::").skip(1));
    let paths = paths.filter_map(|rest| rest.split(|c: char| !c.is_alphanumeric() && !"_:".contains(c)).next());
    let mut imports = Vec::new();

    for name in statements.chain(paths).flat_map(names) {
        let first = name.split("::").next().unwrap_or_default();
        let is_its_source =
            |path: &&String| !files.contains_key(first) && path.rsplit([':', ' ']).next() == Some(first);
        // The file is the longest part of the path that names one.
        let mut path = exports.iter().find(is_its_source).unwrap_or(&name).as_str();
        while !files.contains_key(path) {
            path = path.rsplit_once("::").map_or("", |(parent, _)| parent);
            if path.is_empty() {
                break;
            }
        }

        if !path.is_empty() && path != module {
            imports.push(path.to_owned());
        }
    }

    imports
}

/// The names that `a::{b, c::{d, e}}` stands for.
fn names(tree: &str) -> Vec<String> {
    let Some((prefix, list)) = tree.split_once('{') else { return vec![tree.trim().to_owned()] };
    let list = list.trim_end().strip_suffix('}').expect("a closing brace");
    let mut depth = 0;
    let items = list.split(|c| {
        depth += i32::from(c == '{') - i32::from(c == '}');
        c == ',' && depth == 0
    });
    items.flat_map(names).filter(|name| !name.is_empty()).map(|name| format!("{}{name}", prefix.trim())).collect()
}

/// The circle that the last file of `path` leads into.
fn circle<'a>(path: &mut Vec<&'a String>, imports: &'a Imports, done: &mut Vec<&'a String>) -> Option<Vec<String>> {
    let last = *path.last()?;
    if let Some(first) = path[..path.len() - 1].iter().position(|module| *module == last) {
        return Some(path[first..].iter().map(|module| (*module).clone()).collect());
    }
    if done.contains(&last) {
        return None;
    }
    for next in &imports[last] {
        path.push(next);
        let found = circle(path, imports, done);
        path.pop();
        if found.is_some() {
            return found;
        }
    }
    done.push(last);
    None
}
