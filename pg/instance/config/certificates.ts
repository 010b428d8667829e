/**
 * The server's TLS files. PostgreSQL requires that its own user owns the private key, so the configured files are
 * validated and then copied to the run directory.
 *
 * @module
 */
import { createPrivateKey, X509Certificate } from "node:crypto";
import { dirname, join } from "node:path";
import { memoizeLast, messageOf, pathExists, whyUnreadable } from "../../../base/mod.ts";
import { createPrivateDir, writeIfChanged } from "../host/disk.ts";
import { InstanceError } from "../host/errors.ts";
import type { InstanceOptions, TlsFiles } from "../host/options.ts";

/** The paths of the copies in the run directory, which are the files that PostgreSQL reads. */
export function tlsPaths({ runDir }: Pick<InstanceOptions, "runDir">): TlsFiles {
  const directory = join(runDir, "tls");
  return { cert: join(directory, "server.crt"), key: join(directory, "server.key"), ca: join(directory, "ca.crt") };
}

/** The parameters with which PostgreSQL uses those copies. */
export function tlsSettings(options: Pick<InstanceOptions, "runDir">): Record<string, string> {
  const { cert, key, ca } = tlsPaths(options);
  return {
    ssl: "on",
    ssl_cert_file: cert,
    ssl_key_file: key,
    ssl_ca_file: ca,
    ssl_passphrase_command: "",
  };
}

/** Keeps the copies up to date. PostgreSQL rereads them at a reload. */
export class CertificateCopies {
  #fault: string | null = null;

  constructor(private readonly options: InstanceOptions) {}

  /** Why the configured certificates were rejected; null if they are in use. */
  get fault(): string | null {
    return this.#fault;
  }

  /**
   * Copies the configured files, and returns whether any changed. Invalid ones would prevent the next start, so the
   * previous copies are kept.
   *
   * @throws {InstanceError} If the files are invalid and there are no previous copies.
   */
  async refresh(): Promise<boolean> {
    const { tls, runDir, log } = this.options;
    if (!tls) return false;

    let texts: TlsFiles;
    try {
      texts = await readTls(tls);
      this.#fault = null;
    } catch (error) {
      const hasPreviousCopies = await pathExists(tlsPaths(this.options).key);
      if (!hasPreviousCopies) throw error;
      const fault = messageOf(error);
      // Log each distinct problem once, not at every refresh.
      if (fault !== this.#fault) {
        log("error", "certificate_reload_failed", "Could not reload certificates, keeping the previous ones", {
          reason: fault,
        });
      }
      this.#fault = fault;
      return false;
    }
    return await writeTlsCopies(runDir, texts);
  }
}

/** Writes the copies, and returns whether any changed. */
async function writeTlsCopies(runDir: string, texts: TlsFiles): Promise<boolean> {
  const paths = tlsPaths({ runDir });
  await createPrivateDir(dirname(paths.key));
  const wroteCert = await writeIfChanged(paths.cert, texts.cert);
  const wroteKey = await writeIfChanged(paths.key, texts.key);
  const wroteCa = await writeIfChanged(paths.ca, texts.ca);
  return wroteCert || wroteKey || wroteCa;
}

/**
 * Reads certificates, and checks that the key matches.
 *
 * @throws {InstanceError} When a file can't be used.
 */
export async function readTls(tls: TlsFiles): Promise<TlsFiles> {
  const [cert, key, ca] = await Promise.all([
    readPem("tls_cert", tls.cert),
    readPem("tls_key", tls.key),
    readPem("tls_ca", tls.ca),
  ]);
  if (mayBePair(cert, key)) return { cert, key, ca };
  throw new InstanceError(
    "bad_setting",
    `tls_key in [postgresql] (${tls.key}) does not match the certificate in ${tls.cert}. Specify a ` +
      "matching key and certificate",
  );
}

/** Returns false only if the key certainly does not match the certificate. The files are polled, and rarely change. */
const mayBePair = memoizeLast((cert: string, key: string): boolean => {
  try {
    return new X509Certificate(cert).checkPrivateKey(createPrivateKey(key));
  } catch {
    // node:crypto has no distinct error for a format that it lacks. PostgreSQL may support it, and checks it too.
    return true;
  }
});

/** Reads a PEM file. `setting` names the configuration option in the error message. */
async function readPem(setting: string, path: string): Promise<string> {
  let why = "not a PEM file";
  try {
    const text = await Deno.readTextFile(path);
    if (/^-----BEGIN /m.test(text)) return text;
  } catch (error) {
    why = whyUnreadable(path, error);
  }
  throw new InstanceError(
    "bad_setting",
    `${setting} in [postgresql] (${path}) could not be loaded: ${why}. Correct the path or the file`,
  );
}
