import { existsSync } from "node:fs";
import { join } from "node:path";
import { type S3Credentials, signAwsRequest, xmlTexts } from "../../../server/backup/s3_target.ts";
import { allocatePorts } from "../base/ports.ts";
import { until } from "../nodes/mod.ts";
import { type S3Proxy, startS3Proxy } from "./proxy.ts";

const START_TIMEOUT_MS = 180_000;
const BUCKET = "backups";
const REGION = "eu-test-1";

/** A server with one empty bucket, and credentials that have all rights. */
export interface S3Server extends S3Proxy, S3Credentials {
  /** The URL of the proxy. */
  readonly endpoint: string;
  /** The URL of the server itself, which no fault reaches. */
  readonly directEndpoint: string;
  readonly bucket: string;
  readonly region: string;
  /** Returns temporary credentials with only these rights, such as `s3:GetObject`. */
  credentialsFor(actions: readonly string[]): Promise<S3Credentials>;
  /** Sends a request with all rights, to a path such as `backups?versions=`. */
  request(method: string, path: string, headers?: Record<string, string>, text?: string): Promise<Response>;
}

function findMinio(): string | undefined {
  return (Deno.env.get("PATH") ?? "").split(":").map((folder) => join(folder, "minio")).find((path) =>
    existsSync(path)
  );
}

/** Tells whether `minio` is on the PATH. conda-forge has it as `minio-server`. */
export function isS3ServerInstalled(): boolean {
  return findMinio() !== undefined;
}

/** Makes a bucket, or posts a form to the token service. */
async function administer(url: URL, root: S3Credentials, form: Record<string, string> | null): Promise<string> {
  using client = Deno.createHttpClient({});
  const method = form ? "POST" : "PUT";
  const body = form && new TextEncoder().encode(`${new URLSearchParams(form)}`);
  const headers = await signAwsRequest({
    method,
    url,
    body,
    region: REGION,
    service: form ? "sts" : "s3",
    headers: form ? { "content-type": "application/x-www-form-urlencoded" } : {},
  }, root);
  const response = await fetch(url, { method, headers, body, client });
  const text = await response.text();
  if (response.ok || text.includes("BucketAlreadyOwnedByYou")) return text;
  throw new Error(text);
}

async function send(
  url: URL,
  root: S3Credentials,
  method: string,
  more: Record<string, string>,
  text?: string,
): Promise<Response> {
  using client = Deno.createHttpClient({});
  const body = text === undefined ? null : new TextEncoder().encode(text);
  const headers = await signAwsRequest({ method, url, body, region: REGION, service: "s3", headers: more }, root);
  const response = await fetch(url, { method, headers, body, client });
  return new Response(await response.text() || null, response);
}

async function assumeRole(endpoint: string, root: S3Credentials, actions: readonly string[]): Promise<S3Credentials> {
  const xml = await until(() =>
    administer(new URL(endpoint), root, {
      Action: "AssumeRole",
      Version: "2011-06-15",
      Policy: JSON.stringify({
        Version: "2012-10-17",
        Statement: [{ Effect: "Allow", Action: actions, Resource: ["arn:aws:s3:::*"] }],
      }),
    }), { what: "MinIO gives out credentials", timeoutMs: START_TIMEOUT_MS });
  return {
    accessKeyId: xmlTexts(xml, "AccessKeyId").join(),
    secretAccessKey: xmlTexts(xml, "SecretAccessKey").join(),
    sessionToken: xmlTexts(xml, "SessionToken").join(),
  };
}

/** Starts MinIO and its proxy on loopback. */
export async function startS3Server(): Promise<S3Server> {
  await using stack = new AsyncDisposableStack();
  const home = await Deno.makeTempDir({ prefix: "pgraft-s3-" });
  stack.defer(() => Deno.remove(home, { recursive: true }));
  const [port = 0, proxyPort = 0] = allocatePorts(2);
  const root = { accessKeyId: "pgraft-test", secretAccessKey: crypto.randomUUID(), sessionToken: null };
  const child = stack.use(new Deno.Command(findMinio() ?? "minio", {
    args: ["server", "--quiet", `--address=127.0.0.1:${port}`, join(home, "data")],
    clearEnv: true,
    env: {
      HOME: home,
      MINIO_ROOT_USER: root.accessKeyId,
      MINIO_ROOT_PASSWORD: root.secretAccessKey,
      MINIO_SITE_REGION: REGION,
      MINIO_KMS_SECRET_KEY: `test-key:${crypto.getRandomValues(new Uint8Array(32)).toBase64()}`,
      MINIO_BROWSER: "off",
      MINIO_UPDATE: "off",
      MINIO_CALLHOME_ENABLE: "off",
      // Allows the root disk, and reserves less memory.
      MINIO_CI_CD: "on",
    },
    stdin: "null",
    stdout: "null",
    stderr: "null",
  }).spawn());
  stack.defer(() => child.kill("SIGKILL"));
  const { setFault, requests } = stack.use(startS3Proxy(proxyPort, port));
  const directEndpoint = `http://127.0.0.1:${port}`;
  await until(() => administer(new URL(BUCKET, directEndpoint), root, null), {
    what: "MinIO makes a bucket",
    timeoutMs: START_TIMEOUT_MS,
  });
  const owned = stack.move();
  return {
    ...root,
    endpoint: `http://127.0.0.1:${proxyPort}`,
    directEndpoint,
    bucket: BUCKET,
    region: REGION,
    setFault,
    requests,
    credentialsFor: (actions) => assumeRole(directEndpoint, root, actions),
    request: (method, path, headers = {}, text) => send(new URL(path, directEndpoint), root, method, headers, text),
    [Symbol.asyncDispose]: () => owned.disposeAsync(),
  };
}
