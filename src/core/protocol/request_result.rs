//! How a request through a proxy has ended.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestResult {
    Informational,
    Success,
    Redirect,
    ClientError,
    ServerError,
    /// No instance has responded.
    Failed,
    /// The instance has broken off its response.
    Broken,
    /// A call of gRPC has ended with a status that blames the server.
    GrpcError,
    /// The client has left after it had waited for the head of a response for a second or more.
    Abandoned,
    /// The client has left sooner, or during the response.
    Cancelled,
}

impl RequestResult {
    /// In the order of the variants.
    pub const ALL: [Self; 10] = [
        Self::Informational,
        Self::Success,
        Self::Redirect,
        Self::ClientError,
        Self::ServerError,
        Self::Failed,
        Self::Broken,
        Self::GrpcError,
        Self::Abandoned,
        Self::Cancelled,
    ];

    pub fn of_status(status: u16) -> Self {
        match status {
            ..200 => Self::Informational,
            200..300 => Self::Success,
            300..400 => Self::Redirect,
            400..500 => Self::ClientError,
            500.. => Self::ServerError,
        }
    }

    /// The name in metrics, and in the reports of proxies.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Informational => "1xx",
            Self::Success => "2xx",
            Self::Redirect => "3xx",
            Self::ClientError => "4xx",
            Self::ServerError => "5xx",
            Self::Failed => "failed",
            Self::Broken => "broken",
            Self::GrpcError => "grpc_error",
            Self::Abandoned => "abandoned",
            Self::Cancelled => "cancelled",
        }
    }

    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|result| result.as_str() == name)
    }

    /// Whether it counts against the app.
    pub fn is_error(self) -> bool {
        matches!(self, Self::ServerError | Self::Failed | Self::Broken | Self::GrpcError)
    }
}
