//! Reads the steps of a page from its `console` blocks and its `<!-- test` comments, and writes outputs into it.

use std::ops::Range;
use std::sync::LazyLock;

use regex::Regex;

use crate::markdown::{self, Part};

static PROMPT: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"^(peer-[abc][$#]|source#) (.*)").unwrap());
static HERE_DOCUMENT: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r#"[^<]<< ?['"]?(\w+)"#).unwrap());
static AMPERSAND: LazyLock<Regex> = LazyLock::new(|| Regex::new(r" &( +#.*)?$").unwrap());

/// A line's number, counted from 0, and its text.
type Line<'a> = (usize, &'a str);
/// A line's number, and what is wrong with it.
type Fault = (usize, String);

pub(crate) struct Page {
    /// From the repository's root.
    pub(crate) path: String,
    pub(crate) text: String,
    pub(crate) steps: Vec<Step>,
}

pub(crate) enum Step {
    /// Begins a fresh lab. The command starts what the page has asked for.
    Lab(Command),
    Mask(Regex),
    Run(Command),
}

pub(crate) struct Command {
    /// The number of its first line, counted from 0.
    pub(crate) number: usize,
    /// Such as `peer-a$`.
    pub(crate) prompt: String,
    pub(crate) script: String,
    pub(crate) traits: Vec<Trait>,
    /// A command in a comment has none.
    pub(crate) shown: Option<Shown>,
}

/// What a comment says about a command of the next block.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Trait {
    Fails,
    Retry,
    Unordered,
    Background,
}

/// An output, and its place in the page.
#[derive(Clone)]
pub(crate) struct Shown {
    pub(crate) text: String,
    lines: Range<usize>,
    indent: String,
}

impl Page {
    pub(crate) fn read(path: &str) -> Result<Self, String> {
        Self::parse(path, &markdown::read(path))
    }

    pub(crate) fn parse(path: &str, text: &str) -> Result<Self, String> {
        let steps = Parser::default().parse(text);
        Ok(Self {
            path: path.to_owned(),
            text: text.to_owned(),
            steps: steps.map_err(|(number, why)| format!("{path}:{}: {why}", number + 1))?,
        })
    }

    /// Returns the page's text with other `outputs`, which must be in the page's order.
    pub(crate) fn with_outputs(&self, outputs: &[Shown]) -> String {
        let mut lines: Vec<_> = self.text.lines().map(str::to_owned).collect();
        for output in outputs.iter().rev() {
            let indented = |line| format!("{}{line}", output.indent).trim_end().to_owned();
            let new = output.text.trim_end().lines().map(indented);
            lines.splice(output.lines.clone(), new);
        }
        lines.join("\n") + "\n"
    }
}

impl Command {
    pub(crate) fn has(&self, wanted: Trait) -> bool {
        self.traits.contains(&wanted)
    }

    pub(crate) fn ends_with_ampersand(&self) -> bool {
        AMPERSAND.is_match(&self.script)
    }

    /// The command as the page has it.
    pub(crate) fn typed(&self) -> String {
        format!("{} {}", self.prompt, self.script)
    }

    /// Takes a command with its further lines from `lines`, if they begin with a prompt.
    fn take(lines: &mut &[Line<'_>]) -> Option<Self> {
        let (number, first) = *lines.first()?;
        let (_, [prompt, script]) = PROMPT.captures(first)?.extract();
        let (mut script, mut length) = (script.to_owned(), 1);
        while let Some((_, line)) = lines.get(length).filter(|_| continues(&script)) {
            script.extend(["\n", line]);
            length += 1;
        }
        *lines = &lines[length..];
        Some(Self {
            number,
            prompt: prompt.to_owned(),
            script,
            traits: Vec::new(),
            shown: None,
        })
    }
}

fn continues(script: &str) -> bool {
    let end = HERE_DOCUMENT.captures(script);
    script.ends_with('\\') || end.is_some_and(|end| script.lines().all(|line| line != &end[1]))
}

#[derive(Default)]
struct Parser<'a> {
    steps: Vec<Step>,
    /// The traits for the next block, each with the text that selects its commands.
    traits: Vec<(Trait, Line<'a>)>,
}

impl<'a> Parser<'a> {
    fn parse(mut self, text: &'a str) -> Result<Vec<Step>, Fault> {
        let mut comment: Option<Vec<Line<'a>>> = None;
        let mut comment_indent = "";
        for part in markdown::parts(text) {
            match part {
                Part::Prose { number, mut text } => {
                    if let Some((indent, rest)) = text.split_once("<!-- test")
                        && indent.trim().is_empty()
                    {
                        (comment_indent, text) = (indent, rest.trim_start());
                        comment.get_or_insert_default();
                    }
                    let Some(lines) = &mut comment else { continue };
                    let text = text.strip_prefix(comment_indent).unwrap_or(text);
                    let last = text.split_once("-->").map(|(last, _)| last.trim_end());
                    lines.push((number, last.unwrap_or(text)));
                    if let Some(lines) = comment.take_if(|_| last.is_some()) {
                        self.read_comment(&lines)?;
                    }
                }
                Part::Fenced {
                    number,
                    language: "console",
                    indent,
                    lines,
                } => self.read_block(&(number..).zip(lines).collect::<Vec<_>>(), indent)?,
                Part::Fenced { .. } => {}
            }
        }
        if let Some(lines) = comment {
            return Err((lines[0].0, "this comment does not end".to_owned()));
        }
        if let Some((_, (number, _))) = self.traits.first() {
            return Err((*number, "no console block follows".to_owned()));
        }
        Ok(self.steps)
    }

    fn read_comment(&mut self, mut lines: &[Line<'a>]) -> Result<(), Fault> {
        while let [(number, line), rest @ ..] = lines {
            if let Some(command) = Command::take(&mut lines) {
                self.push(*number, Step::Run(command))?;
            } else {
                self.read_directive(*number, line.trim())?;
                lines = rest;
            }
        }
        Ok(())
    }

    fn read_directive(&mut self, number: usize, line: &'a str) -> Result<(), Fault> {
        let (key, value) = line.split_once(':').unwrap_or((line, ""));
        let value = value.trim();
        let found = match key {
            "" => return Ok(()),
            "lab" => {
                let line = format!("source# start {value}");
                let start = Command::take(&mut &[(number, line.as_str())][..]);
                self.steps.extend(start.map(Step::Lab));
                return Ok(());
            }
            "mask" => {
                let mask = Regex::new(value).map_err(|error| (number, error.to_string()))?;
                return self.push(number, Step::Mask(mask));
            }
            "fails" => Trait::Fails,
            "retry" => Trait::Retry,
            "unordered" => Trait::Unordered,
            "background" => Trait::Background,
            _ => {
                return Err((
                    number,
                    "this is neither a command nor a directive".to_owned(),
                ));
            }
        };
        self.traits.push((found, (number, value)));
        Ok(())
    }

    fn read_block(&mut self, mut lines: &[Line<'_>], indent: &str) -> Result<(), Fault> {
        let mut commands = Vec::new();
        while let Some((number, _)) = lines.first() {
            let why = "a console block must begin with a prompt, such as `peer-a$ `";
            let mut command = Command::take(&mut lines).ok_or_else(|| (*number, why.to_owned()))?;
            let next = lines.iter().position(|(_, line)| PROMPT.is_match(line));
            let (output, rest) = lines.split_at(next.unwrap_or(lines.len()));
            let output: Vec<_> = output.iter().map(|(_, line)| *line).collect();
            let text = output.join("\n").trim_end().to_owned();
            let start = number + command.script.split('\n').count();
            command.shown = Some(Shown {
                lines: start..start + text.lines().count(),
                text,
                indent: indent.to_owned(),
            });
            commands.push(command);
            lines = rest;
        }
        for (found, (number, text)) in self.traits.drain(..) {
            let selected = commands.iter_mut().filter(|it| it.typed().contains(text));
            let selected: Vec<_> = selected.collect();
            if selected.is_empty() {
                return Err((number, format!("the next block has no `{text}`")));
            }
            for command in selected {
                command.traits.push(found);
            }
        }
        let mut commands = commands.into_iter();
        commands.try_for_each(|command| self.push(command.number, Step::Run(command)))
    }

    fn push(&mut self, number: usize, step: Step) -> Result<(), Fault> {
        if self.steps.is_empty() {
            let why = "no lab would run this; put `<!-- test lab: … -->` before it";
            return Err((number, why.to_owned()));
        }
        self.steps.push(step);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = "<!-- test
lab: cluster
source# file a 1M
fails: peer-b
-->
1. A step:
   ```console
   peer-a# cat <<EOF
   peer-c$ text
   EOF
   old

   peer-b$ one \\
     two
   ```
```sh
peer-a$ not run
```
";

    fn commands(page: &Page) -> Vec<&Command> {
        let commands = page.steps.iter().filter_map(|step| match step {
            Step::Lab(command) | Step::Run(command) => Some(command),
            Step::Mask(_) => None,
        });
        commands.collect()
    }

    #[test]
    fn comments_and_console_blocks_become_commands() {
        let page = Page::parse("a.md", PAGE).unwrap();
        let commands = commands(&page);
        let typed: Vec<_> = commands.iter().map(|it| it.typed()).collect();
        let expected = [
            "source# start cluster",
            "source# file a 1M",
            "peer-a# cat <<EOF\npeer-c$ text\nEOF",
            "peer-b$ one \\\n  two",
        ];
        assert_eq!(typed, expected);
        assert!(!commands[2].has(Trait::Fails) && commands[3].has(Trait::Fails));
    }

    #[test]
    fn writing_replaces_only_the_outputs() {
        let page = Page::parse("a.md", PAGE).unwrap();
        let shown = commands(&page)
            .into_iter()
            .filter_map(|it| it.shown.clone());
        let text = "x  \ny\n".to_owned();
        let new = shown.map(|old| Shown {
            text: text.clone(),
            ..old
        });
        let expected = PAGE.replace("old", "x\n   y");
        let expected = expected.replace("two", "two\n   x\n   y");
        assert_eq!(page.with_outputs(&new.collect::<Vec<_>>()), expected);
    }

    #[test]
    fn a_block_that_would_not_run_is_refused() {
        for (old, new, line) in [
            ("<!-- test", "<!--", 8),
            ("peer-a# cat", "$ cat", 8),
            ("fails: peer-b", "fails: three", 4),
            ("fails:", "failing:", 4),
            ("```console", "```text", 4),
        ] {
            let fault = Page::parse("a.md", &PAGE.replace(old, new)).err().unwrap();
            assert!(fault.starts_with(&format!("a.md:{line}: ")), "{fault}");
        }
    }
}
