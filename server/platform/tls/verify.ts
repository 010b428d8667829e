import { createPrivateKey, X509Certificate } from "node:crypto";
import { once } from "node:events";
import { type AddressInfo, isIP } from "node:net";
import tls from "node:tls";
import { isDeepStrictEqual } from "node:util";
import {
  delayToNextTick,
  explainReadPermission,
  messageOf,
  present,
  systemClock,
  type Timer,
  type TlsErrorCode,
  tlsErrorCodeOf,
} from "../../../base/mod.ts";
import { logger } from "../observe/logger.ts";

/** A certificate chain has a few kB. A larger file was named by mistake. */
const MAX_FILE_BYTES = 1024 * 1024;
const WORLD_MODE = 0o007;
const CERTIFICATE = /-----BEGIN CERTIFICATE-----[\s\S]+?-----END CERTIFICATE-----/g;
const PRIVATE_KEY = /-----BEGIN (?:[A-Z]+ )?PRIVATE KEY-----/;
const ENCRYPTED_KEY = /-----BEGIN ENCRYPTED PRIVATE KEY-----|^Proc-Type:.*ENCRYPTED/m;
/** DER-encoded object identifiers. Deno does not parse the extendedKeyUsage extension. */
const PURPOSES_EXTENSION = "0603551d25";
const SERVER_PURPOSE = "06082b06010505070301";
const CLIENT_PURPOSE = "06082b06010505070302";
/** Real chains have two or three certificates. */
const MAX_CHAIN = 10;
/** The time limit for the test handshake. A busy machine must not keep a node from starting. */
const HANDSHAKE_TIMEOUT_MS = 60_000;
const LOG = logger("tls");
/** The interval between two polls of the files. */
const FILE_POLL_INTERVAL_MS = 5000;

/** The paths of the TLS files, and the section that configures them. */
export interface TlsFiles {
  /** The section of the settings, such as `raft`. */
  readonly section: string;
  readonly cert: string;
  readonly key: string;
  /** Null to use the system's CAs. */
  readonly ca: string | null;
}

/** The contents of the TLS files, as valid PEM. */
interface TlsMaterial {
  readonly cert: string;
  readonly key: string;
  readonly ca: string | null;
}

/** A certificate or key is unusable. The message gives the remedy. */
export class TlsError extends Error {
  override readonly name = "TlsError";

  /** `setting` names the file at fault, such as `api.tls_cert`. */
  constructor(readonly setting: string, text: string, options?: ErrorOptions) {
    super(`${setting}: ${text}`, options);
  }
}

/** A certificate is outside its validity period. */
class ValidityError extends TlsError {}

/**
 * Reads the configured TLS files.
 *
 * @throws {TlsError} If a file is unreadable or invalid.
 */
export async function readTlsFiles({ section, cert, key, ca }: TlsFiles): Promise<TlsMaterial> {
  return {
    cert: await readCertificates(`${section}.tls_cert`, cert),
    key: await readKey(`${section}.tls_key`, key),
    ca: ca === null ? null : await readCertificates(`${section}.tls_ca`, ca),
  };
}

/** Parses all certificates in a PEM text. */
export function parseCertificates(text: string): X509Certificate[] {
  return (text.match(CERTIFICATE) ?? []).map((pem) => new X509Certificate(pem));
}

async function readCertificates(name: string, path: string): Promise<string> {
  const text = await readText(name, path);
  try {
    if (parseCertificates(text).length > 0) return text;
  } catch (error) {
    throw new TlsError(
      name,
      `the certificate in ${path} can't be read (${messageOf(error)}); put a whole PEM certificate there`,
      { cause: error },
    );
  }
  throw new TlsError(
    name,
    `the file ${path} holds no PEM certificate; name one that begins with -----BEGIN CERTIFICATE-----`,
  );
}

async function readKey(name: string, path: string): Promise<string> {
  const text = await readText(name, path);
  const mode = (await Deno.stat(path)).mode ?? 0;
  if ((mode & WORLD_MODE) !== 0) {
    const shown = (mode & 0o777).toString(8).padStart(3, "0");
    throw new TlsError(
      name,
      `the key ${path} has mode ${shown}, so everybody on this machine can use it; run chmod 640 ${path}`,
    );
  }
  if (ENCRYPTED_KEY.test(text)) {
    throw new TlsError(
      name,
      `the key in ${path} is under a passphrase, which nobody can type when the node starts; write it without one: openssl pkey -in ${path} -out NEW`,
    );
  }
  if (!PRIVATE_KEY.test(text)) {
    throw new TlsError(name, `the file ${path} holds no PEM private key; name the one that belongs to tls_cert`);
  }
  try {
    createPrivateKey(text);
    return text;
  } catch (error) {
    throw new TlsError(name, `the key in ${path} can't be read; put a whole PEM key there`, { cause: error });
  }
}

async function readText(name: string, path: string): Promise<string> {
  try {
    const { size } = await Deno.stat(path);
    if (size <= MAX_FILE_BYTES) return await Deno.readTextFile(path);
  } catch (error) {
    const why = error instanceof Deno.errors.PermissionDenied
      ? `can't be read; ${explainReadPermission(path)}`
      : `can't be read (${messageOf(error)}); correct the path`;
    throw new TlsError(name, `the file ${path} ${why}`, { cause: error });
  }
  throw new TlsError(name, `the file ${path} is larger than ${MAX_FILE_BYTES} bytes; name a PEM file`);
}

/** How a certificate is used. */
interface CertificateUsage {
  /** The host by which others reach the node, and the setting that defines it. */
  readonly name: { readonly host: string; readonly setting: string };
  /** Whether the node also presents it as a client certificate. */
  readonly isCaller: boolean;
}

/**
 * Runs the checks that peers and clients will run on a certificate, so that problems are reported before startup.
 *
 * @throws {TlsError} If the certificate would be rejected; the message gives the remedy.
 */
export async function verifyTls(
  files: TlsFiles,
  material: TlsMaterial,
  { name, isCaller }: CertificateUsage,
): Promise<void> {
  const own = ownCertificate(material.cert);
  if (!own.checkPrivateKey(createPrivateKey(material.key))) {
    const { section, cert, key } = files;
    throw new TlsError(
      `${section}.tls_key`,
      `the key in ${key} is not that of the first certificate in ${cert}; name the two that were made together`,
    );
  }
  const path = certificationPath(material);
  if (material.ca !== null) checkChain(files, path, parseCertificates(material.ca));
  checkCertificateName(files, own, name);
  checkPurpose(files, own, isCaller);
  // After the other static checks, because a start tolerates only this failure.
  for (const one of path) checkDates(files, one);
  // PostgreSQL's clients use OpenSSL, which unlike Deno accepts a self-signed certificate as its own CA.
  if (material.ca !== null && files.section !== "postgresql") {
    await testHandshake(files, material, material.ca, isCaller);
  }
}

/** Formats a certificate's subject on one line. */
function subjectOf({ subject }: X509Certificate): string {
  return subject.replaceAll("\n", ", ") || "no subject";
}

function formatUtc(date: Date): string {
  return `${date.toISOString().slice(0, 16).replace("T", " ")} UTC`;
}

function checkDates(files: TlsFiles, { file, certificate: own }: PathEntry): void {
  const now = new Date();
  const setting = `${files.section}.tls_${file}`;
  const what = `the certificate of ${subjectOf(own)} in ${files[file]}`;
  const ends = new Date(own.validTo);
  if (ends <= now) {
    throw new ValidityError(setting, `${what} expired on ${formatUtc(ends)}; put a renewed one in its place`);
  }
  const begins = new Date(own.validFrom);
  if (begins <= now) return;
  throw new ValidityError(
    setting,
    `${what} is not valid before ${formatUtc(begins)}; correct the clock of this machine, or issue one anew`,
  );
}

function isIssuedBy(one: X509Certificate, issuer: X509Certificate): boolean {
  return one.checkIssued(issuer) && one.verify(issuer.publicKey);
}

interface PathEntry {
  readonly file: "cert" | "ca";
  readonly certificate: X509Certificate;
}

type Certificates = Pick<TlsMaterial, "cert" | "ca">;

/** Follows the issuers from the first certificate, as far as the files have them. Unused CAs are left out. */
function certificationPath(material: Certificates): PathEntry[] {
  const entriesOf = (file: PathEntry["file"]): PathEntry[] =>
    parseCertificates(material[file] ?? "").map((certificate) => ({ file, certificate }));
  const [own, ...intermediates] = entriesOf("cert");
  // While a CA is renewed with the same key, the file has both certificates. The later one counts.
  const authorities = entriesOf("ca").sort((a, b) => expiryOf(b) - expiryOf(a));
  const path: PathEntry[] = [];
  for (let last = own; last && path.length < MAX_CHAIN;) {
    path.push(last);
    const { certificate, file } = last;
    const issuers = file === "ca" ? authorities : [...authorities, ...intermediates];
    last = issuers.find((one) => isIssuedBy(certificate, one.certificate));
    if (last && path.includes(last)) break;
  }
  return path;
}

function expiryOf({ certificate }: PathEntry): number {
  return Date.parse(certificate.validTo);
}

/** When a certificate stops being accepted, and the file that must be renewed by then. */
export interface CertificateExpiry {
  readonly file: PathEntry["file"];
  readonly expiresAtMs: number;
}

/** Finds the first expiry among a certificate and its issuers; null if the text has no certificate. */
export function firstExpiry(material: Certificates): CertificateExpiry | null {
  const [first] = certificationPath(material).sort((a, b) => expiryOf(a) - expiryOf(b));
  return first ? { file: first.file, expiresAtMs: expiryOf(first) } : null;
}

function checkChain(
  { section, cert, ca }: TlsFiles,
  path: readonly PathEntry[],
  authorities: readonly X509Certificate[],
): void {
  const { file, certificate: last } = present(path.at(-1), "a certificate");
  // PostgreSQL and the router use OpenSSL, which trusts an intermediate CA only through its root.
  const lacksRoot = section === "postgresql" && last.issuer !== last.subject;
  if (file === "ca" && !lacksRoot) return;
  const issuer = last.issuer.replaceAll("\n", ", ");
  const trusted = authorities.map(subjectOf).join(" and ");
  throw new TlsError(
    `${section}.tls_cert`,
    `the certificate of ${subjectOf(last)} in ${cert} is not trusted: its issuer ${issuer} is not in ${ca}, ` +
      `which holds ${trusted}; use one that an authority there has signed, or add what is missing to one of the files`,
  );
}

/** Throws a {@linkcode TlsError} unless a certificate names the host by which others reach this node. */
export function checkCertificateName(
  { section, cert }: Pick<TlsFiles, "section" | "cert">,
  own: X509Certificate,
  { host, setting }: CertificateUsage["name"],
): void {
  const isIp = isIP(host) !== 0;
  const isNamed = isIp
    ? own.checkIP(host) !== undefined
    // Clients check only the subject alternative names.
    : own.checkHost(host, { subject: "never" }) !== undefined;
  if (isNamed) return;
  const names = own.subjectAltName ?? "";
  const whom = names === "" ? "has no subject alternative names" : `is for ${names.replaceAll("IP Address:", "IP:")}`;
  const kind = isIp ? "IP" : "DNS";
  throw new TlsError(
    `${section}.tls_cert`,
    `the certificate in ${cert} ${whom}, and others reach this node as ${host} (${setting}); ` +
      `issue one for ${kind}:${host}, or correct ${setting}`,
  );
}

function checkPurpose({ section, cert }: TlsFiles, own: X509Certificate, isCaller: boolean): void {
  const bytes = own.raw.toString("hex");
  if (!bytes.includes(PURPOSES_EXTENSION)) return;
  const missing = [
    ...bytes.includes(SERVER_PURPOSE) ? [] : ["serverAuth"],
    ...isCaller && !bytes.includes(CLIENT_PURPOSE) ? ["clientAuth"] : [],
  ];
  if (missing.length === 0) return;
  throw new TlsError(
    `${section}.tls_cert`,
    `the certificate in ${cert} may not be used for ${missing.join(" and ")}; ` +
      "issue one whose extendedKeyUsage allows it, or that has none",
  );
}

const UNTRUSTED =
  "its certificate is not signed by an authority that this node trusts; compare tls_ca of the two, or with auto_tls the secret";
const REFUSED = "it does not accept this node's certificate; compare tls_ca of the two, or with auto_tls the secret";

const EXPLANATIONS: Readonly<Record<TlsErrorCode, string>> = {
  unknown_issuer: UNTRUSTED,
  ca_as_server: UNTRUSTED,
  expired: "its certificate has expired; renew it there",
  not_yet_valid: "its certificate is not valid yet; compare the clocks of the two",
  wrong_name: "its certificate is for another name; issue one for the address that it is reached by",
  wrong_purpose: "its certificate may not be used by a server",
  invalid_certificate: "its certificate is not accepted",
  client_certificate_required: REFUSED,
  client_certificate_refused: REFUSED,
  closed: "it ended the TLS handshake; if it does so again, compare tls_ca of the two",
  not_tls: "it does not speak TLS; set tls_cert, tls_key and tls_ca there, and restart it",
  unexpected_tls:
    "that port expects TLS, and this node has none; set it up with pgraft init --join, or set auto_tls in [raft]",
};

/** Explains a TLS error of `fetch` or a connection; null for any other error. */
export function describeTlsError(error: unknown): string | null {
  const code = tlsErrorCodeOf(error);
  return code && EXPLANATIONS[code];
}

/** Runs a real handshake on loopback. It finds problems that the static checks miss, such as a weak signature. */
async function testHandshake(
  { section, cert, ca }: TlsFiles,
  { cert: chain, key }: TlsMaterial,
  authorities: string,
  isCaller: boolean,
): Promise<void> {
  const server = tls.createServer({
    cert: chain,
    key,
    ca: authorities,
    requestCert: isCaller,
    rejectUnauthorized: isCaller,
  });
  const greeted = Promise.withResolvers<void>();
  server.on("secureConnection", (socket) => {
    socket.on("error", () => {});
    socket.end();
    greeted.resolve();
  });
  server.on("tlsClientError", greeted.reject);
  const timer = setTimeout(() => greeted.reject(new Error("the handshake timed out")), HANDSHAKE_TIMEOUT_MS);
  using cleanup = new DisposableStack();
  const connect = async (): Promise<void> => {
    await once(server.listen(0, "127.0.0.1"), "listening");
    const conn = await Deno.connectTls({
      hostname: "127.0.0.1",
      port: (server.address() as AddressInfo).port,
      caCerts: [authorities],
      // The name was checked already, and the test can only connect to loopback.
      unsafelyDisableHostnameVerification: true,
      ...isCaller && { cert: chain, key },
    });
    cleanup.defer(() => conn.close());
    await conn.handshake();
  };
  try {
    await Promise.all([connect(), greeted.promise]);
  } catch (error) {
    throw new TlsError(
      `${section}.tls_cert`,
      `the certificate in ${cert} would not be accepted by a client that trusts ${ca} (${messageOf(error)}); ` +
        "issue one anew, with a key and a signature that TLS 1.2 takes",
      { cause: error },
    );
  } finally {
    clearTimeout(timer);
    server.close();
  }
}

/** {@linkcode readTlsFiles} has checked that there is one. */
function ownCertificate(chain: string): X509Certificate {
  return present(parseCertificates(chain)[0], "the first certificate");
}

/** A certificate's files and its use. */
export interface TlsRequirement {
  readonly files: TlsFiles;
  readonly use: CertificateUsage;
  /** Whether clients must present a certificate signed by `files.ca`. */
  readonly asksCallers: boolean;
}

/** Provides a listener's certificates. */
export type TlsSource = Pick<TlsStore, "current" | "onChange" | "asksCallers">;

/** Certificates that are reloaded when their files change. */
export type TlsStore = FileWatcher<TlsMaterial> & { readonly asksCallers: boolean; expiry(): CertificateExpiry | null };

/**
 * Reads and verifies certificates, then watches their files.
 *
 * @throws {TlsError} If the certificates are unusable.
 */
export async function openTlsStore(
  { files, use, asksCallers }: TlsRequirement,
): Promise<TlsStore> {
  const whose = files.section === "api" ? "the API" : "peers";
  const initial = await readTlsFiles(files);
  await verifyTls(files, initial, use).catch((error) => {
    // Peers and clients reject the certificate, but the node must serve what it can, and load the renewal.
    if (!(error instanceof ValidityError)) throw error;
    LOG.error("Starting with a certificate that others will reject", { reason: error.message });
  });
  let expiry = firstExpiry(initial);
  const watcher: FileWatcher<TlsMaterial> = new FileWatcher(initial, async () => {
    const found = await readTlsFiles(files);
    if (!isDeepStrictEqual(found, watcher.current())) await verifyTls(files, found, use);
    return found;
  }, (why) => LOG.error(`${why}; until then the certificates read before stay in use`));
  watcher.onChange(() => {
    const own = ownCertificate(watcher.current().cert);
    expiry = firstExpiry(watcher.current());
    LOG.info(`New certificates for ${whose} are in use`, {
      subject: subjectOf(own),
      until: new Date(own.validTo).toISOString(),
    });
  });
  watcher.start();
  return Object.assign(watcher, { asksCallers, expiry: () => expiry });
}

/**
 * Polls files every few seconds and applies changes. Files are not replaced atomically, so a new value or a failure
 * counts only when two polls in a row see it.
 */
export class FileWatcher<T> {
  #current: T;
  readonly #listeners = new Set<() => void>();
  /** What the last poll saw, and how many polls in a row saw it. */
  #seen: { value: T } | { why: string } | null = null;
  #times = 0;
  #polling = Promise.resolve();
  #timer: Timer | null = null;
  #isStopped = false;

  /** `onFailure` is called once for each distinct failure. */
  constructor(initial: T, private readonly read: () => Promise<T>, private readonly onFailure: (why: string) => void) {
    this.#current = initial;
  }

  /** The value in use. It stays when the files are unusable. */
  current(): T {
    return this.#current;
  }

  /** Polls at multiples of the interval, so that all watchers share one wake-up. */
  start(): void {
    if (this.#isStopped) return;
    const clock = systemClock();
    this.#timer = clock.after(
      delayToNextTick(clock.nowMs(), FILE_POLL_INTERVAL_MS),
      () => this.poll().then(() => this.start()),
    );
  }

  /** Returns a function that unsubscribes. */
  onChange(listener: () => void): () => void {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }

  poll(): Promise<void> {
    return this.#polling = this.#polling.then(async () => {
      const seen = await this.read().then((value) => ({ value }), (error) => ({ why: messageOf(error) }));
      this.#times = isDeepStrictEqual(seen, this.#seen) ? this.#times + 1 : 1;
      this.#seen = seen;
      if (this.#times !== 2 || this.#isStopped) return;
      if ("why" in seen) return this.onFailure(seen.why);
      if (isDeepStrictEqual(seen.value, this.#current)) return;
      this.#current = seen.value;
      for (const listener of this.#listeners) listener();
    });
  }

  stop(): Promise<void> {
    this.#isStopped = true;
    this.#timer?.cancel();
    return this.#polling;
  }
}
