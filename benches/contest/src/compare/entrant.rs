//! A contender in a comparison, and the build that runs it.

use std::{fmt, path::PathBuf, str::FromStr};

use clap::ValueEnum;

use crate::contender::Contender;

#[derive(Clone)]
pub struct Entrant {
    pub contender: Contender,
    /// Another build of this program, which then runs the replicas.
    pub program: Option<PathBuf>,
}

impl FromStr for Entrant {
    type Err = String;

    /// Parses `NAME` or `NAME@PROGRAM`.
    fn from_str(text: &str) -> Result<Self, String> {
        let (name, program) = match text.split_once('@') {
            Some((name, program)) => (name, Some(PathBuf::from(program))),
            None => (text, None),
        };
        let Ok(contender) = Contender::from_str(name, false) else {
            let names: Vec<_> = Contender::value_variants().iter().map(|contender| contender.argument()).collect();
            return Err(format!("use one of {}", names.join(", ")));
        };

        // `run` and the replicas change their directory, so a relative path would name another file.
        if program.as_ref().is_some_and(|program| !program.is_absolute() || !program.is_file()) {
            return Err("after `@`, give the absolute path of another build of the contest".into());
        }
        Ok(Self { contender, program })
    }
}

impl fmt::Display for Entrant {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.contender.name())?;
        match &self.program {
            Some(program) => write!(formatter, " @ {}", program.display()),
            None => Ok(()),
        }
    }
}
