import { createPrivateKey, X509Certificate } from "node:crypto";
import { join } from "node:path";
import {
  explainReadPermission,
  messageOf,
  pathExists,
} from "../../base/mod.ts";
import { InstanceError, makePrivate, writeIfChanged } from "./errors.ts";
import type { InstanceOptions } from "./types.ts";

const KINDS = ["cert", "key", "ca"] as const;
/** The parts of an identity. */
type TlsKind = "cert" | "key" | "ca";

/** The paths of the certificate copies. PostgreSQL requires that its user owns the key. */
export function tlsPaths(
  { runDir }: Pick<InstanceOptions, "runDir">,
): Readonly<Record<TlsKind, string>> {
  const directory = join(runDir, "tls");
  return {
    cert: join(directory, "server.crt"),
    key: join(directory, "server.key"),
    ca: join(directory, "ca.crt"),
  };
}

/** The TLS settings. PostgreSQL rereads the files at a reload. */
export function tlsSettings(options: InstanceOptions): Map<string, string> {
  if (!options.tls) return new Map();
  const { cert, key, ca } = tlsPaths(options);
  return new Map([
    ["ssl", "on"],
    ["ssl_cert_file", cert],
    ["ssl_key_file", key],
    ["ssl_ca_file", ca],
    ["ssl_crl_file", ""],
    ["ssl_passphrase_command", ""],
  ]);
}

/** Which certificates the server has. */
export interface TlsState {
  /** Why the configured certificates were rejected; null if they are in use. */
  fault: string | null;
}

/**
 * Copies the certificates for PostgreSQL; returns whether any changed. Invalid ones would prevent the next start, so
 * the previous ones are kept.
 */
export async function writeTlsFiles(
  options: InstanceOptions,
  state: TlsState,
): Promise<boolean> {
  const { tls, runDir, log } = options;
  if (!tls) return false;
  const paths = tlsPaths(options);
  let texts: Readonly<Record<TlsKind, string>>;
  try {
    texts = await readTls(tls);
    state.fault = null;
  } catch (error) {
    const why = messageOf(error);
    if (!await pathExists(paths.key)) throw error;
    if (why !== state.fault) {
      log("error", `${why}. The ones before stay in use`);
    }
    state.fault = why;
    return false;
  }
  await makePrivate(join(runDir, "tls"));
  let hasChanged = false;
  for (const kind of KINDS) {
    if (await writeIfChanged(paths[kind], texts[kind])) hasChanged = true;
  }
  return hasChanged;
}

/**
 * Reads certificates, and sees that the key is the certificate's.
 *
 * @throws {InstanceError} When a file can't be used.
 */
export async function readTls(
  tls: NonNullable<InstanceOptions["tls"]>,
): Promise<Readonly<Record<TlsKind, string>>> {
  const [cert, key, ca] = await Promise.all([
    readPem("tls_cert", tls.cert),
    readPem("tls_key", tls.key),
    readPem("tls_ca", tls.ca),
  ]);
  if (isPair(cert, key)) return { cert, key, ca };
  throw new InstanceError(
    "bad_setting",
    `tls_key in [postgresql] is ${tls.key}, which is not the key of the certificate in ${tls.cert}: name the two that were made together`,
  );
}

/** Files that cannot be parsed here are left for PostgreSQL to check. */
function isPair(cert: string, key: string): boolean {
  try {
    return new X509Certificate(cert).checkPrivateKey(createPrivateKey(key));
  } catch {
    return true;
  }
}

async function readPem(key: string, path: string): Promise<string> {
  let why = "it is no PEM file";
  try {
    const text = await Deno.readTextFile(path);
    if (/^-----BEGIN /m.test(text)) return text;
  } catch (error) {
    why = error instanceof Deno.errors.PermissionDenied
      ? explainReadPermission(path)
      : messageOf(error);
  }
  throw new InstanceError(
    "bad_setting",
    `${key} in [postgresql] is ${path}, which cannot be used: ${why}; correct the path or the file`,
  );
}
