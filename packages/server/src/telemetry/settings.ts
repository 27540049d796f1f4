// Reads the tracing configuration from the standard `OTEL_*` environment variables.

/** The destination and the resource attributes of exported traces. */
export interface TraceSettings {
  readonly endpoint: string;
  readonly headers: Readonly<Record<string, string>>;
  readonly resource: Readonly<Record<string, string>>;
}

type Environment = Readonly<Record<string, string | undefined>>;

/**
 * Reads the variables as the OpenTelemetry specification defines them. Returns null if tracing is disabled or no
 * endpoint is set.
 */
export function readTraceSettings(env: Environment): TraceSettings | null {
  if (env['OTEL_SDK_DISABLED']?.toLowerCase() === 'true' || env['OTEL_TRACES_EXPORTER'] === 'none') return null;
  const base = env['OTEL_EXPORTER_OTLP_ENDPOINT'];
  const endpoint = env['OTEL_EXPORTER_OTLP_TRACES_ENDPOINT'] || (base ? `${base.replace(/\/+$/, '')}/v1/traces` : '');
  if (endpoint === '' || !URL.canParse(endpoint)) return null;
  const headers = {
    ...parseKeyValueList(env['OTEL_EXPORTER_OTLP_HEADERS']),
    ...parseKeyValueList(env['OTEL_EXPORTER_OTLP_TRACES_HEADERS']),
  };
  const resource = { 'service.name': 'understudy', ...parseKeyValueList(env['OTEL_RESOURCE_ATTRIBUTES']) };
  const name = env['OTEL_SERVICE_NAME'];
  return { endpoint, headers, resource: name ? { ...resource, 'service.name': name } : resource };
}

/** Parses `a=b,c=d` with percent-encoded values. Malformed entries are skipped. */
function parseKeyValueList(text: string | undefined): Record<string, string> {
  const entries = (text ?? '').split(',').flatMap(pair => {
    const separatorIndex = pair.indexOf('=');
    return separatorIndex > 0
      ? [[pair.slice(0, separatorIndex).trim(), percentDecode(pair.slice(separatorIndex + 1).trim())] as const]
      : [];
  });
  return Object.fromEntries(entries);
}

function percentDecode(text: string): string {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}
