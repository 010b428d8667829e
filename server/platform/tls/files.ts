/**
 * Reads certificates and keys from PEM files, and checks each file in isolation. Every error names the setting and the
 * remedy. verify.ts checks that the files fit together.
 *
 * @module
 */
import { createPrivateKey, X509Certificate } from "node:crypto";
import { explainReadPermission, messageOf, present } from "../../../base/mod.ts";

/** A certificate chain has a few kB. A larger file was named by mistake. */
const MAX_FILE_BYTES = 1024 * 1024;
/** The permission bits of users other than the file's owner and group. */
const WORLD_MODE = 0o007;
const CERTIFICATE = /-----BEGIN CERTIFICATE-----[\s\S]+?-----END CERTIFICATE-----/g;
const PRIVATE_KEY = /-----BEGIN (?:[A-Z]+ )?PRIVATE KEY-----/;
const ENCRYPTED_KEY = /-----BEGIN ENCRYPTED PRIVATE KEY-----|^Proc-Type:.*ENCRYPTED/m;

/** The paths of the TLS files, and the section that configures them. */
export interface ConfiguredTlsFiles {
  /** The section of the settings, such as `raft`. */
  readonly section: string;
  readonly cert: string;
  readonly key: string;
  /** Null to use the system's CAs. */
  readonly ca: string | null;
}

/** The contents of the TLS files, as valid PEM. */
export interface TlsMaterial {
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

/**
 * Reads the configured TLS files.
 *
 * @param known The result of an earlier call. A file with the same content is not parsed again.
 * @throws {TlsError} If a file is unreadable or invalid.
 */
export async function readTlsFiles(
  { section, cert, key, ca }: ConfiguredTlsFiles,
  known?: TlsMaterial,
): Promise<TlsMaterial> {
  return {
    cert: await readCertificates(`${section}.tls_cert`, cert, known?.cert),
    key: await readKey(`${section}.tls_key`, key, known?.key),
    ca: ca === null ? null : await readCertificates(`${section}.tls_ca`, ca, known?.ca),
  };
}

/** Parses all certificates in a PEM text. */
export function parseCertificates(text: string): X509Certificate[] {
  return (text.match(CERTIFICATE) ?? []).map((pem) => new X509Certificate(pem));
}

async function readCertificates(setting: string, path: string, known?: string | null): Promise<string> {
  const text = await readText(setting, path);
  if (text === known) return text;
  try {
    if (parseCertificates(text).length > 0) return text;
  } catch (error) {
    throw new TlsError(
      setting,
      `could not parse the certificate in ${path} (${messageOf(error)}); provide a complete PEM certificate`,
      { cause: error },
    );
  }
  throw new TlsError(
    setting,
    `the file ${path} contains no PEM certificate; specify a file that begins with -----BEGIN CERTIFICATE-----`,
  );
}

/** Reads a private key, which must be unencrypted and inaccessible to other users. */
async function readKey(setting: string, path: string, known?: string): Promise<string> {
  const text = await readText(setting, path);
  // A platform without Unix modes reports null, and passes this check.
  const mode = (await Deno.stat(path)).mode ?? 0;
  if ((mode & WORLD_MODE) !== 0) {
    const octal = (mode & 0o777).toString(8).padStart(3, "0");
    throw new TlsError(
      setting,
      `the key ${path} has mode ${octal}, which gives all users on this host access; run chmod 640 ${path}`,
    );
  }
  if (text === known) return text;

  // Check for the common mistakes before parsing, so that each gets its own remedy.
  if (ENCRYPTED_KEY.test(text)) {
    throw new TlsError(
      setting,
      `the key in ${path} is protected by a passphrase, which is not supported; remove the passphrase: openssl pkey -in ${path} -out NEW`,
    );
  }
  if (!PRIVATE_KEY.test(text)) {
    throw new TlsError(setting, `the file ${path} contains no PEM private key; specify the key for tls_cert`);
  }
  try {
    createPrivateKey(text);
    return text;
  } catch (error) {
    throw new TlsError(setting, `could not parse the key in ${path}; provide a complete PEM key`, { cause: error });
  }
}

async function readText(setting: string, path: string): Promise<string> {
  try {
    const { size } = await Deno.stat(path);
    if (size <= MAX_FILE_BYTES) return await Deno.readTextFile(path);
  } catch (error) {
    const why = error instanceof Deno.errors.PermissionDenied
      ? `could not be read; ${explainReadPermission(path)}`
      : `could not be read (${messageOf(error)}); check the path`;
    throw new TlsError(setting, `the file ${path} ${why}`, { cause: error });
  }
  throw new TlsError(setting, `the file ${path} is larger than ${MAX_FILE_BYTES} bytes; specify a PEM file`);
}

/** Returns the leaf of a chain. {@linkcode readTlsFiles} has checked that there is one. */
export function leafCertificate(chain: string): X509Certificate {
  return present(parseCertificates(chain)[0], "the first certificate");
}
