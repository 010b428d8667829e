/**
 * Runs `rclone rcd`, and sends requests to its HTTP API. One long-lived process serves all calls, because a process per
 * call would cost a login and a tenth of a second of CPU time, several times a second.
 *
 * @module
 */
import * as v from "valibot";
import { type Clock, followText, inNewSession, messageOf, readBounded, withTimeout } from "../../../base/mod.ts";
import type { Bytes } from "../../../pg/backup/archive/mod.ts";
import { createDirectClient } from "../../../raft/transport/mod.ts";
import { MAX_TRANSFER_BYTES, maxBytesOf, oversizedObject } from "./object_names.ts";

const EXIT_TIMEOUT_MS = 5000;
const MAX_LOG_CHARACTERS = 2000;
const EXIT_COMMAND_NOT_FOUND = 127;

/**
 * A shell wrapper that cleans up when standard input closes, which also happens if pgraft dies. Its arguments are the
 * upload folder and the command. Line by line, it:
 *
 * 1. Duplicates standard input as descriptor 3, because a background job's own input is /dev/null.
 * 2. Waits in the background for the end of that input, then deletes the folder and kills the process group.
 * 3. Replaces itself with the command.
 *
 * It must run in a session of its own, or `kill -9 0` would kill pgraft too.
 */
const SUPERVISOR = `exec 3<&0
(read -r _ <&3; rm -rf -- "$1"; kill -9 0) >/dev/null 2>&1 &
shift && exec "$@" </dev/null 3<&-`;
const COMMAND = [
  "rclone",
  "rcd",
  "--rc-addr=127.0.0.1:0",
  "--rc-serve",
  "--ignore-existing",
  "--ask-password=false",
  // The port is read from the log, which an environment variable might send elsewhere.
  "--log-level=NOTICE",
  "--log-file=",
  "--low-level-retries=3",
  "--contimeout=15s",
  "--timeout=30s",
];

const FAILURE = v.object({ error: v.string() });

function createUploadFolder(): string {
  try {
    return Deno.makeTempDirSync({ prefix: "pgraft-rclone-" });
  } catch (error) {
    throw new Error(
      `Could not create a temporary directory for rclone uploads (${messageOf(error)}). ` +
        "Set TMPDIR to a writable directory",
    );
  }
}

/** An API call, or the download of an object. */
type RcloneRequest =
  | { readonly kind: "operation"; readonly name: string; readonly input: object }
  | { readonly kind: "download"; readonly fs: string; readonly key: string };

/** One rclone process. It listens on loopback, and requires a random password that is passed in its environment. */
export class RcloneDaemon {
  /** Holds each upload while rclone copies it. */
  readonly folder = createUploadFolder();
  /** Resolves when the process has ended. */
  readonly ended: Promise<void>;
  readonly #password = crypto.randomUUID();
  readonly #client = createDirectClient({});
  /** Resolves with the API's address, or with null if rclone exits before it listens. */
  readonly #origin = Promise.withResolvers<string | null>();
  readonly #stop = Promise.withResolvers<void>();
  #exitReason: string | null = null;

  constructor(clock: Clock) {
    this.ended = this.#run(clock).catch(messageOf).then((reason) => {
      this.#exitReason = reason;
      this.#origin.resolve(null);
      this.#client.close();
    });
  }

  get hasEnded(): boolean {
    return this.#exitReason !== null;
  }

  /** Starts the shutdown. Await {@linkcode ended} for its completion. */
  stop(): void {
    this.#stop.resolve();
  }

  /** Returns the response's body, or null if the object or folder does not exist. */
  async request(request: RcloneRequest, signal: AbortSignal): Promise<Bytes | null> {
    const { status, body } = await this.#send(request, signal);
    const isDownload = request.kind === "download";
    const maxBytes = isDownload ? maxBytesOf(request.key) : MAX_TRANSFER_BYTES;
    const bytes = body ? await readBounded(body, maxBytes, signal) : new Uint8Array();
    if (bytes === null) throw isDownload ? oversizedObject(request.key) : new Error("the response is too large");
    if (status === 200) return bytes;

    // rclone has no error codes, so only its message distinguishes a missing object from other causes of a 404.
    const { error } = parseResponse(FAILURE, bytes);
    if (status === 404 && /(object|directory) not found$/.test(error)) return null;
    throw new Error(error);
  }

  async #send(request: RcloneRequest, signal: AbortSignal): Promise<Response> {
    const origin = await abortable(this.#origin.promise, signal);
    if (origin === null || this.hasEnded) throw new Error(this.#exitReason ?? "");

    const headers = {
      authorization: `Basic ${btoa(`pgraft:${this.#password}`)}`,
      "content-type": "application/json",
      "accept-encoding": "identity",
    };
    const init = { headers, client: this.#client, signal };
    try {
      if (request.kind === "download") return await fetch(`${origin}/[${request.fs}]/${request.key}`, init);
      const body = JSON.stringify(request.input);
      return await fetch(`${origin}/operations/${request.name}`, { ...init, method: "POST", body });
    } catch (cause) {
      throw new Error("the connection to rclone was lost", { cause });
    }
  }

  /** Runs the process until it exits or is stopped, and returns why it ended. */
  async #run(clock: Clock): Promise<string> {
    const { program, args } = inNewSession("/bin/sh", ["-c", SUPERVISOR, "sh", this.folder, ...COMMAND]);
    const child = new Deno.Command(program, {
      args: [...args],
      cwd: "/",
      env: { RCLONE_RC_USER: "pgraft", RCLONE_RC_PASS: this.#password },
      stdin: "piped",
      stdout: "null",
      stderr: "piped",
    }).spawn();
    await using log = followText(child.stderr, (text) => {
      const [, origin] = /Serving remote control on \W?(http:\/\/127\.0\.0\.1:\d+)\//.exec(text) ?? [];
      if (origin) this.#origin.resolve(origin);
      return text.slice(-MAX_LOG_CHARACTERS);
    });

    await Promise.race([child.status, this.#stop.promise]);
    // This triggers the cleanup in SUPERVISOR, which is needed even if rclone has already exited.
    await child.stdin.close();
    const limits = { clock, timeoutMs: EXIT_TIMEOUT_MS };
    const status = await withTimeout(child.status, limits);
    if (status?.value.code === EXIT_COMMAND_NOT_FOUND) return "rclone is not installed";
    const lastLogLine = (await log.text(limits)).split("\n").at(-1);
    return lastLogLine || "rclone exited";
  }
}

/** Rejects when the signal aborts. The listener is never removed, so the signal must be short-lived. */
function abortable<T>(promise: Promise<T>, signal: AbortSignal): Promise<T> {
  signal.throwIfAborted();
  return Promise.race([promise, new Promise<never>((_, reject) => signal.addEventListener("abort", reject))]);
}

/** Parses and validates the JSON body of an API response. */
export function parseResponse<T>(schema: v.GenericSchema<unknown, T>, bytes: Bytes | null): T {
  const result = v.safeParse(v.pipe(v.string(), v.parseJson(), schema), new TextDecoder().decode(bytes ?? undefined));
  if (result.success) return result.output;
  throw new Error("unexpected response; rclone 1.60 or later is required");
}
