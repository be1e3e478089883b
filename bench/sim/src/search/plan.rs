//! A plan as data and as text. The first line has the settings, and each further line one step: an action and its arguments.

use super::actions::{self, Action};
use super::generate::SETTINGS;
use holdfast_objstore_base::sim::Rng;
use std::fmt;
use std::str::FromStr;

/// Named numbers. A name that a saved plan lacks counts as zero, so plans outlive new arguments.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Values(pub(super) Vec<(&'static str, u64)>);

/// Every step has these arguments besides those of its action.
/// `pause` is the milliseconds before it starts. With `overlap`, the next step does not wait for it. `seed` starts its own random stream.
const COMMON: [&str; 3] = ["pause", "overlap", "seed"];

#[derive(Clone)]
pub struct Step {
    pub(super) action: &'static Action,
    pub(super) values: Values,
}

#[derive(Clone)]
pub struct Plan {
    pub(super) settings: Values,
    pub steps: Vec<Step>,
}

impl Values {
    pub fn get(&self, name: &str) -> u64 {
        self.0.iter().find(|(known, _)| *known == name).map_or(0, |(_, value)| *value)
    }

    pub fn index(&self, name: &str) -> usize {
        self.get(name) as usize
    }

    pub fn is(&self, name: &str) -> bool {
        self.get(name) != 0
    }

    pub fn set(&mut self, name: &'static str, value: u64) {
        match self.0.iter_mut().find(|(known, _)| *known == name) {
            Some(entry) => entry.1 = value,
            None => self.0.push((name, value)),
        }
    }

    pub fn rng(&self) -> Rng {
        Rng::new(self.get("seed"))
    }

    fn parse<'a>(words: impl Iterator<Item = &'a str>, names: &[&'static str]) -> Result<Values, String> {
        let parse = |word: &str| {
            let (name, value) = word.split_once('=').ok_or(format!("{word} is not NAME=NUMBER"))?;
            let name = names.iter().find(|known| **known == name).ok_or(format!("{name} is not one of {}", names.join(", ")))?;
            Ok((*name, value.parse().map_err(|_| format!("{word} is not NAME=NUMBER"))?))
        };
        words.map(parse).collect::<Result<_, String>>().map(Values)
    }
}

impl fmt::Display for Values {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().filter(|(_, value)| *value != 0).try_for_each(|(name, value)| write!(f, " {name}={value}"))
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.action.name, self.values)
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "settings{}", self.settings)?;
        self.steps.iter().try_for_each(|step| writeln!(f, "{step}"))
    }
}

impl FromStr for Plan {
    type Err = String;

    /// A `#` starts a comment.
    fn from_str(text: &str) -> Result<Plan, String> {
        let (mut settings, mut steps) = (None, Vec::new());
        for (number, line) in (1..).zip(text.lines()) {
            let mut words = line.split('#').next().unwrap_or_default().split_whitespace();
            let at_line = |why: String| format!("line {number}: {why}");
            match words.next() {
                None => {}
                Some("settings") => settings = Some(Values::parse(words, SETTINGS).map_err(at_line)?),
                Some(name) => {
                    let action = actions::named(name).ok_or_else(|| at_line(format!("{name} is not an action")))?;
                    let names = Vec::from_iter(action.arguments.iter().map(|argument| argument.0).chain(COMMON));
                    steps.push(Step { action, values: Values::parse(words, &names).map_err(at_line)? });
                }
            }
        }
        let settings: Values = settings.ok_or("the plan has no line of settings")?;
        match ["hosts", "disks", "k", "segment_kib", "segments", "checkpoint_kib", "day"].into_iter().find(|name| !settings.is(name)) {
            Some(name) => Err(format!("the settings lack {name}")),
            None => Ok(Plan { settings, steps }),
        }
    }
}
