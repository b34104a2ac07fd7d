//! Reads the manual for the tests that run its examples as they are printed.

use std::{env, fs};

/// The one code block that contains `text`, on a page such as `stores/redis.md`.
pub fn example(name: &str, text: &str) -> String {
    let mut found = blocks(&page(name));
    found.retain(|block| block.text.contains(text));
    assert_eq!(found.len(), 1, "docs/{name} must have exactly one code block with {text:?}");
    found.remove(0).text
}

/// The text of a page below `docs`. That is the folder of the running test, which can belong to an older release than
/// this crate.
pub fn page(name: &str) -> String {
    let here = env::current_dir().expect("a test runs in the repository");
    let path = here.ancestors().map(|folder| folder.join("docs").join(name)).find(|path| path.exists());
    let text = path.and_then(|path| fs::read_to_string(path).ok());
    text.unwrap_or_else(|| panic!("no folder above {} has a readable docs/{name}", here.display()))
}

/// A code block of a page.
#[derive(Debug)]
pub struct Block {
    /// The line of the opening backticks, from 1.
    pub line: usize,
    /// What follows those backticks: the language, and marks for a test, which no reader sees.
    pub info: String,
    /// The code, without the indentation of the backticks.
    pub text: String,
    /// Whether only empty lines separate it from the block before it.
    pub follows: bool,
}

/// All code blocks in the text of a page.
pub fn blocks(page: &str) -> Vec<Block> {
    let mut blocks = Vec::new();
    let mut follows = false;
    let mut lines = (1..).zip(page.lines());

    while let Some((number, line)) = lines.next() {
        let Some(info) = line.trim_start().strip_prefix("```") else {
            follows &= line.is_empty();
            continue;
        };
        let indent = line.len() - line.trim_start().len();
        let code = lines.by_ref().map(|(_, line)| line).take_while(|line| !line.trim_start().starts_with("```"));
        let text = code.flat_map(|line| [line.get(indent..).unwrap_or_default(), "\n"]).collect();
        blocks.push(Block { line: number, info: info.to_owned(), text, follows });
        follows = true;
    }

    blocks
}
