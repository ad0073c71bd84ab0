//! Detects the format of a file.

use std::path::Path;

/// The syntax of a document.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    Toml,
    Json,
    Yaml,
}

impl Format {
    /// Returns the format that a file's extension names, in any case.
    pub fn of_extension(path: &Path) -> Option<Self> {
        match path.extension()?.to_str()?.to_ascii_lowercase().as_str() {
            "toml" => Some(Self::Toml),
            "json" => Some(Self::Json),
            "yaml" | "yml" => Some(Self::Yaml),
            _ => None,
        }
    }

    /// Detects the format by the extension, or else by the first line.
    pub fn detect(path: &Path, text: &str) -> Self {
        Self::of_extension(path).or_else(|| Self::of_content(text)).unwrap_or(Self::Toml)
    }

    fn of_content(text: &str) -> Option<Self> {
        // `[` opens a table name in TOML and a list of objects in JSON.
        let start = text.trim_start();
        let list = start.strip_prefix('[').map(str::trim_start);
        if start.starts_with('{') || list.is_some_and(|list| list.starts_with(['{', ']'])) {
            return Some(Self::Json);
        }

        let mut lines = text.lines().map(str::trim);
        let line = lines.find(|line| !line.is_empty() && !line.starts_with('#'))?;
        if let Some(name) = line.strip_prefix('[') {
            let is_name = |c: char| c.is_alphabetic() || matches!(c, '"' | '\'' | '[');
            return name.trim_start().starts_with(is_name).then_some(Self::Toml);
        }
        if line == "---" || ["--- ", "- ", "%YAML"].iter().any(|start| line.starts_with(start)) {
            return Some(Self::Yaml);
        }
        let (_, separator) = line.match_indices(['=', ':']).next()?;
        let is_yaml = separator == ":" && (line.ends_with(':') || line.contains(": "));
        if is_yaml { Some(Self::Yaml) } else { line.contains('=').then_some(Self::Toml) }
    }
}
