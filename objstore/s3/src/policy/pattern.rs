//! Strings in a policy, with the wildcards `*` and `?` and variables such as `${aws:username}`.

use super::context::{Context, OIDC_USER, USER_ID, USER_NAME};

#[derive(Debug, Clone, Copy, PartialEq)]
enum Token {
    Char(char),
    AnyChar,
    AnyText,
    Variable(&'static str),
}

#[derive(Debug, Clone, Copy, Default)]
pub struct Syntax {
    pub wildcards: bool,
    pub variables: bool,
    pub ignore_case: bool,
}

#[derive(Debug, PartialEq)]
pub struct Pattern {
    tokens: Vec<Token>,
    ignore_case: bool,
}

/// How many of the names in a folder a pattern matches.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Names {
    None,
    Unknown,
    All,
}

impl Pattern {
    pub fn parse(text: &str, syntax: Syntax) -> Result<Pattern, String> {
        let (mut tokens, mut rest) = (Vec::new(), text);
        while let Some(first) = rest.chars().next() {
            let (token, length) = match first {
                '$' if rest.starts_with("${") => {
                    let (name, _) = rest[2..].split_once('}').ok_or_else(|| format!("{text:?} has a variable without an end"))?;
                    (variable(name, syntax)?, name.len() + 3)
                }
                '*' if syntax.wildcards => (Token::AnyText, 1),
                '?' if syntax.wildcards => (Token::AnyChar, 1),
                other => (Token::Char(other), other.len_utf8()),
            };
            tokens.push(token);
            rest = &rest[length..];
        }
        Ok(Pattern { tokens, ignore_case: syntax.ignore_case })
    }

    /// Whether it matches one text only.
    pub fn is_fixed(&self) -> bool {
        self.tokens.iter().all(|token| matches!(token, Token::Char(_)))
    }

    pub fn names_oidc_user(&self) -> bool {
        self.tokens.contains(&Token::Variable(OIDC_USER))
    }

    pub fn has_wildcard(&self) -> bool {
        self.tokens.iter().any(|token| matches!(token, Token::AnyChar | Token::AnyText))
    }

    /// Whether the result could change if `?` matched one byte instead of one character.
    pub fn depends_on_bytes(&self, text: &str) -> bool {
        if text.is_ascii() || !self.tokens.contains(&Token::AnyChar) {
            return false;
        }
        let start = self.tokens.iter().map_while(|token| if let Token::Char(wanted) = token { Some(*wanted) } else { None });
        start.zip(text.chars()).all(|(wanted, found)| wanted == found)
    }

    /// The part of a resource before its first slash.
    pub fn bucket_part(&self) -> Pattern {
        Pattern { tokens: self.tokens.iter().copied().take_while(|token| *token != Token::Char('/')).collect(), ignore_case: false }
    }

    /// The characters after the first `*`. A match takes up to this many steps for each character of the text.
    pub fn backtracking(&self) -> usize {
        self.tokens.iter().skip_while(|token| **token != Token::AnyText).skip(1).count()
    }

    /// A pattern with a variable that the request lacks matches nothing.
    pub fn matches(&self, text: &str, context: &Context) -> bool {
        let (mut tokens, mut text) = (&self.tokens[..], text);
        // The tokens after the last `*`, and the text at which they were last tried.
        let mut retry: Option<(&[Token], &str)> = None;
        loop {
            let rest = match tokens.first() {
                None if text.is_empty() => return true,
                None => None,
                Some(Token::AnyText) if tokens.len() == 1 => return true,
                Some(Token::AnyText) => {
                    retry = Some((&tokens[1..], text));
                    Some(text)
                }
                Some(Token::AnyChar) => after_first(text),
                Some(Token::Char(wanted)) => self.strip(text, *wanted),
                Some(Token::Variable(name)) => {
                    context.values(name).next().and_then(|value| value.chars().try_fold(text, |text, wanted| self.strip(text, wanted)))
                }
            };

            if let Some(rest) = rest {
                (tokens, text) = (&tokens[1..], rest);
            } else {
                retry = retry.and_then(|(tokens, text)| Some((tokens, after_first(text)?)));
                let Some(next) = retry else { return false };
                (tokens, text) = next;
            }
        }
    }

    /// `folder` ends with a slash. Only the names directly in it count.
    pub fn names_in(&self, folder: &str, context: &Context) -> Names {
        if self.tokens.last() == Some(&Token::AnyText) && self.matches(folder, context) {
            return Names::All;
        }
        let mut text = folder;
        for (index, token) in self.tokens.iter().enumerate() {
            let rest = match token {
                Token::AnyText => return Names::Unknown,
                _ if text.is_empty() && self.tokens[index..].contains(&Token::Char('/')) => None,
                _ if text.is_empty() => return Names::Unknown,
                Token::AnyChar => after_first(text),
                Token::Char(wanted) => self.strip(text, *wanted),
                Token::Variable(name) => context.values(name).next().and_then(|value| text.strip_prefix(value)),
            };
            let Some(rest) = rest else { break };
            text = rest;
        }
        Names::None
    }

    /// The folder that a resource with a variable gives the sender, such as `home/alice/` for `home/${oidc:user}/*`.
    pub fn own_folder(&self, context: &Context) -> Option<String> {
        let mut text = String::new();
        let mut variable_end = None;
        for token in &self.tokens {
            match token {
                Token::Char(plain) => text.push(*plain),
                Token::Variable(name) => {
                    text.push_str(context.values(name).next()?);
                    variable_end = Some(text.len());
                }
                Token::AnyChar | Token::AnyText => break,
            }
        }

        let variable_end = variable_end?;
        let end = text.rfind('/').filter(|slash| *slash >= variable_end).unwrap_or(text.len());
        Some(format!("{}/", &text[..end]))
    }

    fn strip<'a>(&self, text: &'a str, wanted: char) -> Option<&'a str> {
        text.strip_prefix(|found: char| found == wanted || self.ignore_case && found.to_lowercase().eq(wanted.to_lowercase()))
    }
}

fn after_first(text: &str) -> Option<&str> {
    text.strip_prefix(|_: char| true)
}

fn variable(name: &str, syntax: Syntax) -> Result<Token, String> {
    match name.to_ascii_lowercase().as_str() {
        _ if !syntax.variables => Err(format!("the variable ${{{name}}} needs \"Version\": \"2012-10-17\", and a resource or a string")),
        "*" => Ok(Token::Char('*')),
        "?" => Ok(Token::Char('?')),
        "$" => Ok(Token::Char('$')),
        USER_ID => Ok(Token::Variable(USER_ID)),
        USER_NAME => Ok(Token::Variable(USER_NAME)),
        OIDC_USER => Ok(Token::Variable(OIDC_USER)),
        _ => Err(format!("the variable ${{{name}}} is not supported")),
    }
}
