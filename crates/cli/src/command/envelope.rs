//! The verbs of `revolve breakglass` for envelopes. `share` and `open` need no node.

use std::{
    collections::BTreeMap,
    fs::File,
    io::Read as _,
    path::{Path, PathBuf},
};

use api::{
    document::{GrantReference, Login, Span, Timestamp, grant::PrintedEnvelope},
    v1,
};
use clap::Args;
use model::process::attempt::FailureClass;
use provider_sdk::Material;
use secrecy::{ExposeSecret as _, SecretString};
use workers::{
    envelope,
    envelope::{EnvelopeError, Printing, PublicKey, Purpose},
};
use zeroize::Zeroizing;

use super::{breakglass::ready, text};
use crate::{app::App, exit::CommandError, output};

const FILE_BYTES: u64 = 1 << 20;

#[derive(Debug, Args)]
pub struct Seal {
    /// Target name
    #[arg(long, value_parser = text())]
    target: String,
    /// A role listed under breakGlassRoles of the target
    #[arg(long, value_parser = text())]
    role: String,
    /// A person, and the file with their age recipient or armored OpenPGP key; repeat it
    #[arg(long = "holder", value_name = "NAME=FILE", value_parser = pair, required = true)]
    holders: Vec<(String, String)>,
    /// How many holders open it together
    #[arg(long, value_name = "COUNT", default_value_t = 2)]
    threshold: u32,
    /// Lifetime from approval, at most 5 years [default: 2 years]
    #[arg(long, value_name = "SPAN", value_parser = Span::parse_nonzero)]
    ttl: Option<Span>,
    /// Reason, for the audit log
    #[arg(long, value_parser = text())]
    reason: String,
}

#[derive(Debug, Args)]
pub struct Share {
    /// The envelope, as saved or typed back
    file: PathBuf,
    /// You; KEY is an age identity file, or a GnuPG folder other than the usual one
    #[arg(long, value_name = "NAME[=KEY]")]
    holder: String,
    /// Make a share that serves a drill, and opens nothing
    #[arg(long)]
    drill: bool,
}

#[derive(Debug, Args)]
pub struct Gathering {
    /// The envelope, as saved or typed back
    file: PathBuf,
    /// A holder who is here; KEY is an age identity file, or a GnuPG folder other than the usual one
    #[arg(long = "holder", value_name = "NAME[=KEY]")]
    holders: Vec<String>,
    /// What a holder elsewhere got from `share`
    #[arg(long = "share", value_name = "FILE")]
    shares: Vec<PathBuf>,
}

#[derive(Debug, Args)]
pub struct Open {
    #[command(flatten)]
    gathering: Gathering,
    /// A parameter of the target that differs from here, such as host or ca_file; an empty one is removed
    #[arg(long = "param", value_name = "NAME=VALUE", value_parser = pair)]
    params: Vec<(String, String)>,
    /// What the target wants beside the password: client_certificate and client_key
    #[arg(long, value_name = "NAME=FILE", value_parser = pair)]
    access: Vec<(String, String)>,
}

pub async fn seal(app: &App, args: Seal) -> Result<(), CommandError> {
    let Seal { target, role, holders, threshold, ttl, reason } = args;
    // Read here too, so that a secret key given by mistake is never sent.
    let holder = |(name, file): (String, String)| {
        let key = parse(Path::new(&file), PublicKey::parse)?.as_str().to_owned();
        Ok::<_, CommandError>(v1::EnvelopeHolder { name, key })
    };
    let holders = holders.into_iter().map(holder).collect::<Result<_, _>>()?;
    let ttl_ms = ttl.unwrap_or_default().0;
    let request = v1::SealEnvelopeRequest { target, role, ttl_ms, threshold, holders, reason };
    let v1::SealEnvelopeResponse { id, warnings } = app.client()?.seal_envelope(request).await?;
    for warning in warnings {
        app.output.note(&format!("warning: {warning}"));
    }
    app.output.text(&GrantReference { id: id.clone() }, &format!("{id}\n"))?;
    app.output.note(&format!(
        "someone else compares the keys in `revolve breakglass get {id} -o yaml` and approves it; \
         then run `revolve breakglass print {id}`"
    ));
    Ok(())
}

pub async fn print(app: &App, id: String) -> Result<(), CommandError> {
    let client = app.client()?;
    ready(app, &client, "print", &id).await?;
    let printed =
        PrintedEnvelope { text: client.print_envelope(v1::PrintEnvelopeRequest { id }).await?.text };
    Ok(app.output.text(&printed, &printed.text)?)
}

pub fn share(args: &Share) -> Result<(), CommandError> {
    let purpose = if args.drill { Purpose::Drill } else { Purpose::Opening };
    let share = decrypt(&parse(&args.file, Printing::read)?, &args.holder, purpose)?;
    Ok(output::write(share.to_text().expose_secret())?)
}

pub async fn open(app: &App, args: Open) -> Result<(), CommandError> {
    let (printing, shares) = args.gathering.gather(Purpose::Opening)?;
    let (header, password) = (&printing.header, printing.password(&shares).map_err(too_few)?);
    let mut access = Vec::new();
    for (name, file) in args.access {
        access.push((name, parse(Path::new(&file), |text| Ok(SecretString::from(text)))?));
    }
    let opened = envelope::open_at_target(header, password, args.params, &Material::new(access)).await;
    let opened = opened.map_err(|fault| {
        let (id, why) = (header.id, fault.message);
        if fault.class == FailureClass::WrongCredential {
            let next = "it has expired, or was ended or replaced: use the newest envelope";
            return CommandError::refused(format!("the target refuses the login of {id}: {why}"), next);
        }
        let next = "open it on a machine that reaches the target, or correct the way with --param";
        CommandError::failed(format!("the opening of {id} cannot be marked at the target: {why}"), next)
    })?;
    if let Some(why) = &opened.unmarked {
        app.output.note(&format!("warning: the opening has left no mark at the target, so report it: {why}"));
    }
    app.output
        .note("the cluster raises an alarm when it sees the opening, and ends this login an hour later");
    Ok(app.output.screen(&Login {
        version: None,
        username: header.username.clone(),
        password: opened.password,
        secrets: BTreeMap::new(),
        expires: Some(Timestamp(header.expires.0)),
        connection: opened.connection,
    })?)
}

pub async fn drill(app: &App, args: &Gathering) -> Result<(), CommandError> {
    let (printing, shares) = args.gather(Purpose::Drill)?;
    let (id, proof) = (printing.header.id, printing.drill_proof(&shares).map_err(too_few)?);
    app.client()?.drill_envelope(v1::DrillEnvelopeRequest { id: id.to_string(), proof }).await?;
    app.output
        .note(&format!("envelope `{id}` has passed: the shares fit, the login works, and it stays sealed"));
    Ok(())
}

impl Gathering {
    fn gather(&self, purpose: Purpose) -> Result<(Printing, Vec<envelope::Share>), CommandError> {
        let printing = parse(&self.file, Printing::read)?;
        let sent = self.shares.iter().map(|file| parse(file, envelope::Share::read));
        let here = self.holders.iter().map(|holder| decrypt(&printing, holder, purpose));
        let shares = sent.chain(here).collect::<Result<_, _>>()?;
        Ok((printing, shares))
    }
}

fn decrypt(printing: &Printing, holder: &str, purpose: Purpose) -> Result<envelope::Share, CommandError> {
    let (name, key) =
        holder.split_once('=').map_or((holder, None), |(name, key)| (name, Some(Path::new(key))));
    printing.share(name, key, purpose).map_err(|error| CommandError::failed(error.to_string(), ""))
}

fn too_few(error: EnvelopeError) -> CommandError {
    CommandError::refused(
        error.to_string(),
        "give --holder or --share once for each person; a drill takes shares made with --drill, an opening those without",
    )
}

fn parse<T>(file: &Path, parse: impl Fn(&str) -> Result<T, EnvelopeError>) -> Result<T, CommandError> {
    let unusable = |why: String| CommandError::failed(format!("`{}`: {why}", file.display()), "");
    let mut bytes = Zeroizing::new(Vec::new());
    let read = File::open(file).and_then(|file| file.take(FILE_BYTES).read_to_end(&mut bytes));
    read.map_err(|error| unusable(error.to_string()))?;
    let text = match bytes.strip_prefix(b"\xff\xfe") {
        // Windows PowerShell redirects output into UTF-16.
        Some(wide) => {
            let units = wide.as_chunks().0.iter().map(|unit| u16::from_le_bytes(*unit));
            char::decode_utf16(units).map(|it| it.unwrap_or(char::REPLACEMENT_CHARACTER)).collect()
        }
        None => String::from_utf8_lossy(&bytes).into_owned(),
    };
    parse(&Zeroizing::new(text)).map_err(|error| unusable(error.to_string()))
}

fn pair(text: &str) -> Result<(String, String), &'static str> {
    text.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned())).ok_or("it has no `=`")
}
