//! Exports this process's spans for distributed tracing, with OTLP over HTTP.

use std::time::Duration;

use axum::http::{Request, Response};
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper_rustls::HttpsConnector;
use hyper_util::{
    client::legacy::{Client, connect::HttpConnector},
    rt::TokioExecutor,
};
use onceward_gates::upstreams::servers::error_chain;
use onceward_settings::Settings;
use onceward_tls::TrustRoots;
use opentelemetry::{KeyValue, global::BoxedTracer, trace::TracerProvider};
use opentelemetry_http::{HttpClient, HttpError};
use opentelemetry_otlp::{SpanExporter, WithExportConfig, WithHttpConfig};
use opentelemetry_sdk::{Resource, trace::SdkTracerProvider};
use tokio::{runtime::Handle, task::spawn_blocking, time::timeout};
use tracing::warn;

/// The timeout for a request to the collector.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for flushing the last spans at shutdown.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum size of a collector's response. A larger one is an error.
const RESPONSE_BYTES_MAX: usize = 64 << 10;

/// Sends this process's spans to a collector, in batches. Spans are dropped if the collector can't be reached.
#[derive(Default)]
pub struct TraceExporter(Option<SdkTracerProvider>);

impl TraceExporter {
    /// Starts the exporter if an endpoint is configured. Call this inside the tokio runtime.
    pub fn start(settings: &Settings) -> Result<TraceExporter, String> {
        let Some(endpoint) = &settings.traces.endpoint else { return Ok(TraceExporter::default()) };
        let collector = CollectorClient::new(settings)?;
        let exporter = SpanExporter::builder().with_http().with_http_client(collector).with_endpoint(endpoint);
        let exporter = exporter.build().map_err(|error| format!("traces.endpoint: {error}"))?;
        let resource = Resource::builder().with_service_name("onceward").with_attributes([
            KeyValue::new("service.instance.id", settings.node.id.to_string()),
            KeyValue::new("service.version", env!("CARGO_PKG_VERSION")),
        ]);
        let provider =
            SdkTracerProvider::builder().with_resource(resource.build()).with_batch_exporter(exporter).build();
        onceward_trace::set_tracer(BoxedTracer::new(Box::new(provider.tracer("onceward"))));
        Ok(TraceExporter(Some(provider)))
    }

    /// Flushes the remaining spans, and stops the exporter.
    pub async fn stop(self) {
        let Some(provider) = self.0 else { return };
        match spawn_blocking(move || provider.shutdown_with_timeout(STOP_TIMEOUT)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => warn!(%error, "the last spans were not sent"),
            Err(error) => warn!(%error, "the last spans were not sent"),
        }
    }
}

/// The HTTP client for the collector. It holds a runtime handle, because the exporter runs on its own thread without a
/// runtime.
#[derive(Debug)]
struct CollectorClient {
    client: Client<HttpsConnector<HttpConnector>, Full<Bytes>>,
    runtime: Handle,
}

impl CollectorClient {
    fn new(settings: &Settings) -> Result<CollectorClient, String> {
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        let connector = HttpsConnector::from((
            tcp,
            TrustRoots::WithDefaults.client_config_with_file("traces.ca", settings.traces.ca.as_deref())?,
        ));
        Ok(CollectorClient {
            client: Client::builder(TokioExecutor::new()).build(connector),
            runtime: Handle::current(),
        })
    }
}

#[async_trait::async_trait]
impl HttpClient for CollectorClient {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let client = self.client.clone();
        let reading = async move {
            let (head, body) = client.request(request.map(Full::new)).await?.into_parts();
            let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await?.to_bytes();
            Ok::<_, HttpError>(Response::from_parts(head, body))
        };
        let sent = self.runtime.spawn(async { timeout(EXPORT_TIMEOUT, reading).await? }).await?;
        // Log the error here, because the exporter's own message omits the cause.
        sent.inspect_err(|error| warn!(cause = error_chain(&**error), "the collector of traces can't be reached"))
    }
}
