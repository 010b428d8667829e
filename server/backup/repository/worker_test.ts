// Tests a real worker process, which uploads to S3 on behalf of the node.
// `withCertificates()` provides a temporary directory.

import { assert, assertEquals } from "@std/assert";
import { join } from "node:path";
import { makeAuthority, withCertificates } from "../../../tests/kits/certificates/mod.ts";
import { RUN_PGRAFT } from "../../../tests/kits/nodes/mod.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { generateBackupKey } from "../key_files.ts";
import { readFrames, sendFrame, WORKER_COMMAND, type WorkerReply } from "./worker_protocol.ts";

/** An arbitrary number, which the worker repeats in its messages about the task. */
const TASK_ID = 7;

Deno.test("a worker sends heartbeats while it uploads WAL to a repository that does not respond", () =>
  withCertificates(async (directory) => {
    // The kernel accepts connections, and nobody reads them.
    using silent = Deno.listen({ hostname: "127.0.0.1", port: 0 });

    const replies = uploadWal(directory, { s3Endpoint: `http://127.0.0.1:${silent.addr.port}` });
    const { value: first } = await replies.next();
    await replies.return(null);

    // The first heartbeat is due after 5 seconds, and the request would only time out after 15.
    assertEquals(first, { type: "heartbeat", id: TASK_ID });
  }));

/**
 * Has a worker upload to an HTTPS server whose CA is among the worker's default ones. Returns whether the worker has
 * trusted the server enough to send a request.
 */
async function reachesPubliclyTrustedServer(directory: string, settings: Pick<Upload, "s3CaFile">): Promise<boolean> {
  const publicCa = await makeAuthority(directory, "public");
  const files = await publicCa.issue("s3");
  const tls = { cert: await Deno.readTextFile(files.cert), key: await Deno.readTextFile(files.key) };
  let isReached = false;
  await using server = Deno.serve({ hostname: "127.0.0.1", port: 0, ...tls, onListen: () => {} }, () => {
    isReached = true;
    // A refusal ends the upload without retries.
    return new Response(null, { status: 403 });
  });

  const upload = { ...settings, s3Endpoint: `https://127.0.0.1:${server.addr.port}`, env: { DENO_CERT: publicCa.ca } };
  for await (const { type } of uploadWal(directory, upload)) {
    if (type === "failed") break;
  }
  return isReached;
}

Deno.test("a worker trusts the default CAs for S3", () =>
  withCertificates(async (directory) => {
    const isReached = await reachesPubliclyTrustedServer(directory, {});

    assert(isReached);
  }));

Deno.test("a worker does not trust the default CAs for S3 if s3_ca_file is set", () =>
  withCertificates(async (directory) => {
    const ownCa = await makeAuthority(directory, "own");

    const isReached = await reachesPubliclyTrustedServer(directory, { s3CaFile: ownCa.ca });

    assert(!isReached);
  }));

interface Upload {
  readonly s3Endpoint: string;
  readonly s3CaFile?: string;
  readonly env?: Record<string, string>;
}

/** Starts a worker, has it upload WAL to S3, and returns its messages about that task. */
async function* uploadWal(directory: string, { env = {}, ...s3 }: Upload): AsyncGenerator<WorkerReply> {
  const s3CredentialsFile = join(directory, "credentials");
  const credentials = "[default]\naws_access_key_id = id\naws_secret_access_key = secret\n";
  await Deno.writeTextFile(s3CredentialsFile, credentials, { mode: 0o600 });
  const defaults = { s3Region: "test", s3CaFile: null, s3KmsKey: null, compress: false, workers: 1 };
  const settings = { ...defaults, ...s3, s3CredentialsFile } as NodeConfig["backup"];
  const args = [...RUN_PGRAFT, WORKER_COMMAND];
  const worker = new Deno.Command(Deno.execPath(), { args, env, stdin: "piped", stdout: "piped" }).spawn();
  const writer = worker.stdin.getWriter();
  const replies = readFrames<WorkerReply>(worker.stdout);
  sendFrame(writer, { type: "open", name: "s3://bucket", settings, logLevel: "error" });
  sendFrame(writer, {
    type: "run",
    id: TASK_ID,
    archive: "a",
    protection: { keys: [generateBackupKey()], encrypts: false, waivers: null },
    shouldRetry: false,
    task: { kind: "create", key: "wal/1" },
    callbacks: [],
  }, new Uint8Array(1));

  try {
    for (let reply = await replies.next(); !reply.done; reply = await replies.next()) {
      if ("id" in reply.value.message) yield reply.value.message;
    }
  } finally {
    await Promise.all([writer.close(), Array.fromAsync(replies), worker.status]);
  }
}
