/**
 * Certificates for tests and benchmarks, created with the `openssl` command.
 *
 * @module
 */
import { join } from "node:path";
import { withTempDirectory } from "../base/directory.ts";
import { chownToNodeUser } from "../nodes/mod.ts";
import { runTool } from "../programs.ts";

/** A certificate and its key, as files. */
export interface CertificateFiles {
  readonly cert: string;
  readonly key: string;
}

/** Options for issuing a certificate. */
export interface CertificateOptions {
  /** As in `subjectAltName`. @default {"IP:127.0.0.1,DNS:localhost"} */
  readonly names?: string;
  /** The end of validity, relative to now. Negative for an expired certificate. @default {86_400_000} */
  readonly lifeMs?: number;
  /** The start of validity, relative to now. @default {-60_000} */
  readonly fromMs?: number;
  /** As in `extendedKeyUsage`. @default {none} */
  readonly purposes?: string;
}

/** A certificate authority. */
export interface Authority {
  /** The path of the CA certificate, in PEM format. */
  readonly ca: string;
  /** Issues a certificate. `name` is the subject and the base name of the files. */
  issue(name: string, options?: CertificateOptions): Promise<CertificateFiles>;
}

const CURVE = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1"];
const DAY_MS = 86_400_000;

/** Formats a date for `openssl ca`. Unlike `-days`, a date is exact to the second. */
function stamp(atMs: number): string {
  return new Date(atMs).toISOString().replace(/[-:T]|\.\d+/g, "");
}

/**
 * Creates a certificate authority.
 *
 * @param directory An existing directory for the CA's files.
 * @param name The CA's name.
 * @param days How long its own certificate is valid.
 */
export async function makeAuthority(directory: string, name = "authority", days = 2): Promise<Authority> {
  const at = (file: string): string => join(directory, file);
  const ca = at(`${name}.ca.pem`);
  const key = at(`${name}.ca.key`);
  await runTool([
    ...["openssl", "req", "-x509", ...CURVE, "-nodes", "-days", String(days)],
    ...["-subj", `/CN=${name}`, "-keyout", key, "-out", ca],
  ]);
  await Deno.writeTextFile(at(`${name}.index`), "");
  await Deno.writeTextFile(at(`${name}.cnf`), configurationOf(directory, name));
  return {
    ca,
    issue: async (subject, options = {}) => {
      const { names = "IP:127.0.0.1,DNS:localhost", purposes } = options;
      const { lifeMs = DAY_MS, fromMs = -60_000 } = options;
      const files = { cert: at(`${subject}.pem`), key: at(`${subject}.key`) };
      const request = at(`${subject}.csr`);
      await runTool([
        ...["openssl", "req", ...CURVE, "-nodes", "-subj", `/CN=${subject}`],
        ...["-keyout", files.key, "-out", request],
        ...(names === "" ? [] : ["-addext", `subjectAltName=${names}`]),
        ...(purposes ? ["-addext", `extendedKeyUsage=${purposes}`] : []),
      ]);
      const nowMs = Date.now();
      await runTool([
        ...["openssl", "ca", "-batch", "-notext", "-config", at(`${name}.cnf`)],
        ...["-startdate", stamp(Math.min(nowMs + fromMs, nowMs + lifeMs))],
        ...["-enddate", stamp(nowMs + lifeMs)],
        ...["-in", request, "-out", files.cert],
      ]);
      await Deno.chmod(files.key, 0o600);
      await chownToNodeUser(files.key);
      return files;
    },
  };
}

function configurationOf(directory: string, name: string): string {
  const at = (file: string): string => join(directory, `${name}.${file}`);
  return `[ca]
default_ca = this
[this]
database = ${at("index")}
new_certs_dir = ${directory}
certificate = ${at("ca.pem")}
private_key = ${at("ca.key")}
rand_serial = yes
default_md = sha256
unique_subject = no
copy_extensions = copy
policy = any
[any]
commonName = supplied
`;
}

/** Runs a function with a temporary directory for certificates. */
export function withCertificates<T>(run: (directory: string) => Promise<T>): Promise<T> {
  return withTempDirectory((directory) => chownToNodeUser(directory).then(() => run(directory)));
}

/** Replaces a certificate and its key, as a renewal does. */
export async function replaceFiles(from: CertificateFiles, to: CertificateFiles): Promise<void> {
  for (const file of ["cert", "key"] as const) {
    await Deno.copyFile(from[file], `${to[file]}.new`);
    await chownToNodeUser(`${to[file]}.new`);
    await Deno.rename(`${to[file]}.new`, to[file]);
  }
}
