// Parses the address of an archive: a directory, or `s3://bucket/prefix?option=value`.

/** The location and connection options of a bucket. The credentials come from the places that the AWS CLI uses. */
export interface S3Address {
  readonly kind: 's3';
  readonly bucket: string;
  /** The prefix of all object keys. It is either empty or ends with a slash. */
  readonly prefix: string;
  /** Endpoint of an S3-compatible service. If null, the AWS environment variables and configuration files apply. */
  readonly endpoint: string | null;
  readonly region: string | null;
  /** True if the bucket name goes into the path instead of the host name. */
  readonly pathStyle: boolean;
  /** Server-side encryption: with `AES256` or `aws:kms`, or with a customer-provided key from a file (SSE-C). */
  readonly encryption:
    | { readonly kind: 'none' }
    | { readonly kind: 'service-key'; readonly algorithm: 'AES256' | 'aws:kms'; readonly kmsKey: string | null }
    | { readonly kind: 'customer-key'; readonly file: string };
}

/** The `reason` follows the name of an option. It quotes no value, because a mistaken address may contain a secret. */
export type ArchiveAddress = S3Address | { readonly kind: 'directory' } | InvalidAddress;
type InvalidAddress = { readonly kind: 'invalid'; readonly reason: string };

/** For each option, its valid values and a description of them. */
const OPTIONS = new Map<string, readonly [RegExp, string]>([
  [
    'endpoint',
    [
      /^https?:\/\/([^\s/?#:[]+|\[[\da-f:.]+\])(:\d{1,5})?(\/[^\s?#]*)?$/i,
      'a URL with its scheme, as in endpoint=https://minio.example:9000',
    ],
  ],
  ['region', [/^[a-z\d-]+$/i, 'a name, as in region=eu-west-1']],
  ['path-style', [/^(true|false)$/, 'true or false']],
  ['sse', [/^(AES256|aws:kms)$/, 'AES256 or aws:kms']],
  ['kms-key', [/^\S+$/, "a key's ID, ARN or alias"]],
  ['key-file', [/./, 'the path of a file']],
]);

const OTHER_STORE = 's3://bucket/prefix?endpoint=https://host';
const FORMS_BY_SCHEME: readonly (readonly [RegExp, string])[] = [
  [/^s3[an]?$/i, 'write s3://bucket/prefix, in lower case and with two slashes'],
  [/^gc?s$/i, 'for Google Cloud Storage, write s3://bucket/prefix?endpoint=https://storage.googleapis.com'],
  [/^(https?|b2|r2)$/i, `write s3://bucket/prefix for Amazon S3, and ${OTHER_STORE} for another store`],
  [/^file$/i, "write the directory's path alone, as in /mnt/backups"],
];
const ALL_FORMS = `write a directory's path (./a:b if it has a colon), s3://bucket/prefix, or ${OTHER_STORE}`;

const invalid = (reason: string): InvalidAddress => ({ kind: 'invalid', reason });
const HAS_CREDENTIALS = invalid(
  'must not contain credentials: put them in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or in ~/.aws/credentials',
);

/** As in RFC 3986, a text with a colon before its first slash is a URL, and any other text is a path. */
export function parseArchiveAddress(text: string): ArchiveAddress {
  const scheme = /^([^/:]*):/.exec(text)?.[1];
  if (scheme === undefined) return { kind: 'directory' };
  if (!text.startsWith('s3://')) {
    const form = FORMS_BY_SCHEME.find(([pattern]) => pattern.test(scheme))?.[1] ?? ALL_FORMS;
    return invalid(`is neither a directory nor an s3:// address: ${form}`);
  }
  try {
    return parseS3Address(text.slice('s3://'.length).trimEnd());
  } catch (error) {
    if (!(error instanceof URIError)) throw error;
    return invalid('has a malformed percent escape: write a percent sign as %25');
  }
}

/** Throws `URIError`. */
function parseS3Address(text: string): S3Address | InvalidAddress {
  // A secret key may contain slashes.
  if (/^[^/?]*(:.*)?@/s.test(text)) return HAS_CREDENTIALS;
  if (/[#\p{Cc}]/u.test(text)) return invalid('has a # or a control character: write # as %23');
  const [, bucket = '', path = '', query = ''] = /^([^/?]*)([^?]*)\??(.*)$/s.exec(text)!;
  if (!/^[\w.-]+$/.test(bucket))
    return invalid(`must begin with the name of a bucket: write s3://bucket/prefix, or ${OTHER_STORE}`);
  if (/&[\w-]+=/.test(path)) return invalid('needs a ? before its first option');
  const prefix = decodeURIComponent(path).replaceAll(/^\/+|\/+$/g, '');
  if (/(^|\/)\.\.?(\/|$)/.test(prefix)) return invalid('has . or .. in its prefix: write the prefix without them');
  const options = parseOptions(query);
  if (!(options instanceof Map)) return options;
  const [file, kmsKey = null] = [options.get('key-file'), options.get('kms-key')];
  const sse = options.get('sse') ?? (kmsKey === null ? null : 'aws:kms');
  if (sse !== null && file !== undefined) return invalid('has key-file beside sse or kms-key: use only one of them');
  if (sse === 'AES256' && kmsKey !== null) return invalid('has kms-key with sse=AES256: write sse=aws:kms');
  return {
    kind: 's3',
    bucket,
    prefix: prefix === '' ? '' : `${prefix}/`,
    endpoint: options.get('endpoint') ?? null,
    region: options.get('region') ?? null,
    pathStyle: options.get('path-style') === 'true',
    encryption:
      file !== undefined
        ? { kind: 'customer-key', file }
        : sse === null
          ? { kind: 'none' }
          : { kind: 'service-key', algorithm: sse === 'AES256' ? sse : 'aws:kms', kmsKey },
  };
}

function parseOptions(query: string): Map<string, string> | InvalidAddress {
  const options = new Map<string, string>();
  for (const pair of query.replaceAll('+', ' ').split('&').filter(Boolean)) {
    const [name = '', value = ''] = pair.split(/=(.*)/s, 2).map(decodeURIComponent);
    if (name === 'endpoint' ? value.includes('@') : /access|secret|token|passw|credential/i.test(name))
      return HAS_CREDENTIALS;
    const [pattern, description] = OPTIONS.get(name) ?? [];
    if (pattern === undefined) {
      const quoted = /^[a-z_-]{1,16}=/i.test(pair) ? ` ${name}` : '';
      return invalid(`has an unknown option${quoted}: the options are ${[...OPTIONS.keys()].join(', ')}`);
    }
    if (options.has(name)) return invalid(`has the option ${name} twice`);
    if (!pattern.test(value)) return invalid(`has an invalid ${name}, which must be ${description}`);
    options.set(name, value);
  }
  return options;
}

/** Returns the address for a message or a report. An invalid one is withheld, because it may contain a secret. */
export function redactArchiveAddress(text: string): string {
  return parseArchiveAddress(text).kind === 'invalid' ? '(an invalid address)' : text;
}

/**
 * Removes the user and the password from a bucket's address and from its endpoint. Earlier releases stored and ignored
 * them, so the result names the archive that those releases used.
 */
export function removeArchiveLogin(text: string): string {
  if (!text.startsWith('s3://')) return text;
  return text.replace(/^s3:\/\/[^/?#]*@/, 's3://').replace(/([?&]endpoint=https?:\/\/)[^/?#&%]*@/, '$1');
}
