//! The wire format of Redis, version 2.

pub type Word = Vec<u8>;

#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    Nil,
    Number(i64),
    Text(Word),
    Status(String),
    Error(String),
    List(Vec<Reply>),
}

impl Reply {
    pub fn ok() -> Self {
        Self::Status("OK".into())
    }

    pub fn text(text: impl Into<Word>) -> Self {
        Self::Text(text.into())
    }

    pub fn count(count: usize) -> Self {
        Self::Number(count as i64)
    }

    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.encode(&mut bytes);
        bytes
    }

    fn encode(&self, output: &mut Vec<u8>) {
        match self {
            Self::Nil => output.extend(b"$-1\r\n"),
            Self::Number(number) => output.extend(format!(":{number}\r\n").as_bytes()),
            Self::Status(text) => output.extend(format!("+{text}\r\n").as_bytes()),
            Self::Error(text) => output.extend(format!("-{text}\r\n").as_bytes()),
            Self::Text(text) => {
                output.extend(format!("${}\r\n", text.len()).as_bytes());
                output.extend(text);
                output.extend(b"\r\n");
            }
            Self::List(replies) => {
                output.extend(format!("*{}\r\n", replies.len()).as_bytes());
                replies.iter().for_each(|reply| reply.encode(output));
            }
        }
    }
}

/// Takes the complete commands from the input.
pub fn take_commands(input: &mut Vec<u8>) -> Vec<Vec<Word>> {
    let mut rest = &**input;
    let commands = std::iter::from_fn(|| take_command(&mut rest)).collect();
    input.drain(..input.len() - rest.len());
    commands
}

/// Takes the first command from the input. Returns `None`, and takes nothing, if it is incomplete.
fn take_command(input: &mut &[u8]) -> Option<Vec<Word>> {
    let mut rest = *input;
    let mut words = Vec::new();
    for _ in 0..take_length(&mut rest)? {
        let length = take_length(&mut rest)?;
        let (word, after) = rest.split_at_checked(length + 2)?;
        words.push(word[..length].to_vec());
        rest = after;
    }
    *input = rest;
    Some(words)
}

/// Takes a line such as `*3` or `$5`.
fn take_length(input: &mut &[u8]) -> Option<usize> {
    let end = input.iter().position(|byte| *byte == b'\n')?;
    let length = parse(&input[1..end - 1]);
    *input = &input[end + 1..];
    Some(length)
}

/// Panics where a real server would answer with an error, because the crate never means to send such a command.
pub fn parse<T: std::str::FromStr>(word: &[u8]) -> T {
    let parsed = str::from_utf8(word).ok().and_then(|text| text.parse().ok());
    parsed.unwrap_or_else(|| panic!("Redis expected a number, and received {:?}", word.escape_ascii().to_string()))
}
