//! `platformd images`: the images that the masters store, so that no registry is needed.

use crate::apps::parse_name;
use crate::client::http::{MasterClient, get};
use crate::client::json::Json;
use crate::output::screen::Screen;
use crate::output::table::{Column, Width, age, column, format_table};
use crate::output::{now, print};
use crate::{ExitError, MasterAddress, OutputFormat, local_images};
use platformd_core::api_types::images::{StoredImageInfo, StoredImageList};
use platformd_core::domain::format_size;

const COLUMNS: &[Column<StoredImageInfo>] = &[
    column("IMAGE", Width::Full, |it, _| it.name.clone()),
    column("SIZE", Width::Full, |it, _| format_size(it.bytes)),
    column("AGE", Width::Full, |it, now| age(&it.pushed_at, now)),
    column("BY", Width::WideOnly, |it, _| it.pushed_by.clone().unwrap_or_default()),
    column("USED BY", Width::Shrinks, |it, _| it.used_by.join(", ")),
    column("MISSING ON", Width::UnlessEmpty, |it, _| it.missing_on.join(", ")),
];

#[derive(Clone, Debug, PartialEq, Eq, clap::Subcommand)]
pub enum ImagesCommand {
    /// Send an image of your docker or podman to the masters, and print the name under which apps can run it
    #[command(after_help = "Example:\n  platformd images push web:dev --app /shop/web")]
    Push {
        #[command(flatten)]
        master: MasterAddress,
        /// Name or id of the local image
        image: String,
        /// Path under which it is stored, which decides its scope [default: your scope and the image's name]
        #[arg(long, value_name = "APP")]
        app: Option<String>,
    },
    /// List the images that the masters store, the latest first
    #[command(alias = "ls")]
    List {
        #[command(flatten)]
        master: MasterAddress,
        /// Output format
        #[arg(short, long, value_enum, value_name = "FORMAT", default_value_t)]
        output: OutputFormat,
    },
}

pub async fn run(command: ImagesCommand) -> Result<(), ExitError> {
    match command {
        ImagesCommand::Push { master, image, app } => {
            let app = app.as_deref().map(parse_name).transpose()?;
            print(&format!("{}\n", local_images::push(&master.connect()?, &image, app).await?))
        }
        ImagesCommand::List { master, output } => list(&master.connect()?, output).await,
    }
}

async fn list(master: &MasterClient, format: OutputFormat) -> Result<(), ExitError> {
    let response: Json = get(master, "/v1/images/stored").await?;
    if format == OutputFormat::Json {
        return response.print();
    }
    let StoredImageList { mut images, bytes, bytes_max, .. } = response.decode(master)?;
    if images.is_empty() {
        return print(
            "No stored images. Add one with 'platformd images push IMAGE'; 'platformd ps -o wide' shows what apps run.\n",
        );
    }
    images.sort_by(|one, other| other.pushed_at.cmp(&one.pushed_at));
    print(&format_table(&images, COLUMNS, now(), format, &Screen::stdout()))?;
    print(&format!("\nThey take {} of {} on each master.\n", format_size(bytes), format_size(bytes_max)))
}
