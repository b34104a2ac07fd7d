//! Checks the relative links in the project's pages, and the pages that messages and comments name: each leads to a
//! file, and each anchor to a heading. The names of headings follow the rules of GitHub, GitLab and Forgejo.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    fs,
    path::{Component, Path, PathBuf},
};

use percent_encoding::percent_decode_str;
use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

/// The anchors and the links of a page.
#[derive(Debug, Default)]
struct Page {
    anchors: BTreeSet<String>,
    /// The line and the target of each link.
    links: Vec<(usize, String)>,
}

#[test]
fn each_relative_link_leads_to_a_file_and_each_anchor_to_a_heading() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").canonicalize().unwrap();
    let pages = pages_below(&root);
    assert!(pages.len() > 10, "the pages were not found: {:?}", pages.keys());
    let broken = broken_links(&root, &pages);
    assert!(broken.is_empty(), "{} broken links:\n{}", broken.len(), broken.join("\n"));
}

#[test]
fn each_page_that_a_source_file_names_exists() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").canonicalize().unwrap();
    let pages = pages_below(&root);
    let mut broken = Vec::new();
    let mut count = 0;

    for file in files_below(&root) {
        // This file names missing pages on purpose.
        if file.ends_with("client/links.rs") {
            continue;
        }
        let Ok(text) = fs::read_to_string(root.join(&file)) else { continue }; // a picture or a library
        for page in text.lines().filter(|line| line.contains(".md")).flat_map(pages_named_in) {
            count += 1;
            if !leads_somewhere(&root, &pages, Path::new(""), page) {
                broken.push(format!("{}: {page}", file.display()));
            }
        }
    }
    assert!(count > 100, "only {count} names were found");
    assert!(broken.is_empty(), "these pages or headings do not exist:\n{}", broken.join("\n"));
}

#[test]
fn the_names_of_pages_are_found_in_source() {
    let text = r##"see docs/a.md. `docs/b/c.md#d-e`, "../../docs/f.md" "/blob/main/G.md#h" docs/i.md#{j}
        https://host.example/docs/no.md https://host.example/blob/main/no.md docs/{no}.md docs/no"##;
    let found: Vec<_> = pages_named_in(text).collect();
    assert_eq!(found, ["docs/a.md", "docs/b/c.md#d-e", "docs/f.md", "G.md#h", "docs/i.md"]);
}

/// mdBook leaves out a page that its table of contents does not name.
#[test]
fn each_page_below_docs_is_in_the_book() {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs").canonicalize().unwrap();
    let mut pages = pages_below(&docs);
    let contents = pages.remove(Path::new("SUMMARY.md")).unwrap();
    let named: BTreeSet<_> = contents.links.iter().map(|(_, link)| PathBuf::from(link)).collect();
    let missing: Vec<_> = pages.keys().filter(|page| !named.contains(*page)).collect();
    assert!(missing.is_empty(), "docs/SUMMARY.md does not name {missing:?}");
}

/// Such as `fencepost-linux-x64-1.2.3.tgz`, and Maven's `fencepost:fencepost:1.2.3`.
#[test]
fn each_package_that_a_page_names_has_todays_version() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let has_version =
        |word: &str| word.as_bytes().windows(3).any(|its| matches!(its, [b'0'..=b'9', b'.', b'0'..=b'9']));
    let mut count = 0;

    for page in pages_below(&root).into_keys() {
        let text = fs::read_to_string(root.join(&page)).unwrap();
        let words = text.split(|char: char| !char.is_ascii_alphanumeric() && !".:-_".contains(char));
        for package in words.filter(|word| word.starts_with("fencepost") && has_version(word)) {
            count += 1;
            assert!(package.contains(env!("CARGO_PKG_VERSION")), "{} still names {package}", page.display());
        }
    }
    assert!(count > 0, "no name of a package was found");
}

/// `scripts/trials/try-last-recipes` checks that the list has exactly the recipes that fail.
#[test]
fn each_intended_break_points_to_its_step_on_the_upgrade_page() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let upgrade = fs::read_to_string(root.join("docs/operations/upgrade.md")).unwrap();
    let section = &upgrade[upgrade.find(concat!("\n## To ", env!("CARGO_PKG_VERSION"), "\n")).unwrap()..];
    let mut steps = page(section).anchors;
    // The section's own heading is a step only if it has no others.
    if steps.len() > 1 {
        steps.remove(&format!("to-{}", env!("CARGO_PKG_VERSION").replace('.', "")));
    }

    let list = fs::read_to_string(root.join("tests/last-release/breaks.txt")).unwrap();
    let mut step = "";
    for line in list.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        match line.strip_prefix("    ") {
            Some(recipe) => assert!(steps.contains(step), "{recipe} points to {step:?}, but the steps are {steps:?}"),
            None => step = line,
        }
    }
}

#[test]
fn a_broken_link_is_found() {
    let folder = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| fs::write(folder.path().join(name), text).unwrap();
    fs::create_dir(folder.path().join("docs")).unwrap();
    write("docs/다른.md", "# 락 잡기\n## What `wait` does, and why?\n## Again\n## Again\n<a id=\"here\"></a>\n");

    write(
        "README.md",
        "[a](docs/다른.md#락-잡기) [b](docs/%EB%8B%A4%EB%A5%B8.md#again-1) [c](docs) [d](https://host.example/missing)\n\
         [e](docs/다른.md#what-wait-does-and-why) [f](docs/다른.md#here) `[g](code.md)`\n\
         \n\
         ```sh\n[h](code.md)\n```\n\
         \n\
         [i](missing.md) [j](docs/다른.md#again-2) [k](#nowhere) [l][reference] [m](/docs) [n](../outside.md)\n\
         \n\
         | table |\n|---|\n| <img src=\"missing.svg\"> |\n\
         \n\
         [reference]: docs/missing.md\n",
    );

    let broken = broken_links(folder.path(), &pages_below(folder.path()));
    let expected = [
        "README.md:8: missing.md",
        "README.md:8: docs/다른.md#again-2",
        "README.md:8: #nowhere",
        "README.md:8: docs/missing.md",
        "README.md:8: /docs",
        "README.md:8: ../outside.md",
        "README.md:12: missing.svg",
    ];
    assert_eq!(broken, expected);
}

fn broken_links(root: &Path, pages: &BTreeMap<PathBuf, Page>) -> Vec<String> {
    let mut broken = Vec::new();
    for (name, page) in pages {
        let leads_nowhere = |(_, link): &&(usize, String)| !leads_somewhere(root, pages, name, link);
        let describe = |(line, link): &(usize, String)| format!("{}:{line}: {link}", name.display());
        broken.extend(page.links.iter().filter(leads_nowhere).map(describe));
    }
    broken
}

fn leads_somewhere(root: &Path, pages: &BTreeMap<PathBuf, Page>, from: &Path, link: &str) -> bool {
    if link.contains("://") || link.starts_with("mailto:") {
        return true; // this test does not check other sites
    }
    let link = percent_decode_str(link).decode_utf8_lossy();
    let (path, anchor) = link.split_once('#').map_or((&*link, None), |(path, anchor)| (path, Some(anchor)));
    let target = match path {
        "" => Some(from.to_owned()),
        path => resolve(from.parent().unwrap_or(Path::new("")), path),
    };
    let Some(target) = target.filter(|target| root.join(target).exists()) else { return false };
    anchor.is_none_or(|anchor| pages.get(&target).is_some_and(|page| page.anchors.contains(anchor)))
}

/// The paths of pages in a text, with their anchors: those below `docs`, and those that rustdoc appends to the address
/// of the repository.
fn pages_named_in(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|char: char| !char.is_ascii_alphanumeric() && !"/.#-_".contains(char));
    let paths = words.filter(|word| !word.starts_with("//")).filter_map(|word| {
        let below_docs = Some(word.trim_start_matches(['.', '/'])).filter(|path| path.starts_with("docs/"));
        word.strip_prefix("/blob/main/").or(below_docs)
    });
    paths.map(|path| path.trim_end_matches(['.', '#'])).filter(|path| path.contains(".md"))
}

/// The path of a link's target in the project. `None` if it is outside.
fn resolve(folder: &Path, link: &str) -> Option<PathBuf> {
    let mut path = folder.to_owned();
    for component in Path::new(link).components() {
        match component {
            Component::Normal(name) => path.push(name),
            Component::CurDir => {}
            Component::ParentDir => path.pop().then_some(())?,
            Component::RootDir | Component::Prefix(_) => return None,
        }
    }
    Some(path)
}

/// All pages below a folder, by their paths in it.
fn pages_below(root: &Path) -> BTreeMap<PathBuf, Page> {
    let pages = files_below(root).into_iter().filter(|path| path.extension().is_some_and(|its| its == "md"));
    pages.map(|path| (path.clone(), page(&fs::read_to_string(root.join(path)).unwrap()))).collect()
}

/// The paths of all files in a folder, without build folders and hidden ones.
fn files_below(root: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    let mut folders = vec![root.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).unwrap().map(Result::unwrap) {
            let name = entry.file_name();
            if !entry.file_type().unwrap().is_dir() {
                files.push(entry.path().strip_prefix(root).unwrap().to_owned());
            } else if name != "target" && name != "node_modules" && !name.as_encoded_bytes().starts_with(b".") {
                folders.push(entry.path());
            }
        }
    }
    files
}

fn page(text: &str) -> Page {
    let mut page = Page::default();
    let mut names = HashMap::new();
    let mut heading = None;

    for (event, place) in Parser::new_ext(text, Options::ENABLE_TABLES | Options::ENABLE_FOOTNOTES).into_offset_iter() {
        let line = || 1 + text[..place.start].matches('\n').count();
        match event {
            Event::Start(Tag::Heading { .. }) => heading = Some(String::new()),
            Event::End(TagEnd::Heading(_)) => {
                page.anchors.extend(heading.take().map(|heading| anchor(&heading, &mut names)));
            }
            Event::Text(words) | Event::Code(words) => {
                if let Some(heading) = &mut heading {
                    heading.push_str(&words);
                }
            }
            Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => {
                page.links.push((line(), dest_url.into_string()));
            }
            Event::Html(html) | Event::InlineHtml(html) => {
                page.anchors.extend([" id=\"", " name=\""].into_iter().flat_map(|name| attributes(&html, name)));
                let links = [" href=\"", " src=\""].into_iter().flat_map(|name| attributes(&html, name));
                page.links.extend(links.map(|link| (line(), link)));
            }
            _ => {}
        }
    }

    page
}

fn attributes(html: &str, name: &str) -> Vec<String> {
    html.split(name).skip(1).filter_map(|rest| Some(rest.split_once('"')?.0.to_owned())).collect()
}

/// The anchor of a heading: letters of any script, digits, `-` and `_`, in lower case, with `-` for each space. A
/// repeated name gets a number.
fn anchor(heading: &str, names: &mut HashMap<String, usize>) -> String {
    let kept = heading.chars().filter(|char| char.is_alphanumeric() || matches!(char, ' ' | '-' | '_'));
    let plain = kept.collect::<String>().to_lowercase().replace(' ', "-");
    let mut name = plain.clone();
    while names.contains_key(&name) {
        let again = names.entry(plain.clone()).or_default();
        *again += 1;
        name = format!("{plain}-{again}");
    }
    names.insert(name.clone(), 0);
    name
}
