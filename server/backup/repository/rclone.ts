/**
 * Targets that rclone reaches. One `rclone rcd` serves all calls: a process for each would cost a login and a tenth of
 * a second of CPU, several times a second.
 *
 * @module
 */
import { basename, join } from "node:path";
import * as v from "valibot";
import {
  type Clock,
  endOf,
  followText,
  inOwnSession,
  messageOf,
  readBounded,
  removeIfThere,
  systemClock,
  withDeadline,
  withTimeout,
} from "../../../base/mod.ts";
import { ArchiveDamage, type Bytes, type ObjectStore, RepositoryUnavailable } from "../../../pg/backup/archive/mod.ts";
import { createDirectClient } from "../../../raft/transport/mod.ts";
import { slowestTransferMs } from "./directory.ts";
import { isOldDraft, MAX_TRANSFER_BYTES, maxBytesOf, oversizedObject } from "./object_names.ts";

/** The time for the transfer is added to this. */
const TIMEOUT_MS = 60_000;
const EXIT_TIMEOUT_MS = 5000;
const MAX_LOG_CHARACTERS = 2000;
const MAX_REASON_CHARACTERS = 300;
const DRAFTS = ".drafts";

/** When standard input closes, also because pgraft was killed, the uploads' folder and the process group go. */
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
  // The port is read from the log, which a variable might send elsewhere.
  "--log-level=NOTICE",
  "--log-file=",
  "--low-level-retries=3",
  "--contimeout=15s",
  "--timeout=30s",
];

const FAILURE = v.object({ error: v.string() });
const INFO = v.object({ Features: v.object({ BucketBased: v.boolean() }) });
const STAT = v.object({ item: v.nullable(v.object({})) });
const LIST = v.object({ list: v.array(v.object({ Name: v.string() })) });

/** Drops what may be a secret, such as a signed URL's query, and what would make each failure look new. */
export function rcloneReason(text: string): string {
  const [line = ""] = text.split("\n");
  return line.replace(/^[\d/]+ [\d:]+ |\?[^\s"]*|(?<=:\/\/)[^\s/]*@|\S+->|\d{13}-[\da-f-]{36}|\p{Cc}/gu, "")
    .slice(0, MAX_REASON_CHARACTERS);
}

function createUploadFolder(): string {
  try {
    return Deno.makeTempDirSync({ prefix: "pgraft-rclone-" });
  } catch (error) {
    throw new Error(`rclone has no folder for uploads (${messageOf(error)}): set TMPDIR to a writable directory`);
  }
}

/** A running rclone. It listens on loopback, for whoever has the password from its environment. */
class Daemon {
  /** Holds each upload while rclone copies it. */
  readonly folder = createUploadFolder();
  /** Resolves when the process has ended. */
  readonly ended: Promise<void>;
  /** The calls under way. */
  calls = 0;
  readonly #password = crypto.randomUUID();
  readonly #client = createDirectClient({});
  readonly #origin = Promise.withResolvers<string | null>();
  readonly #stop = Promise.withResolvers<void>();
  #exitReason: string | null = null;

  constructor(clock: Clock) {
    this.ended = this.#run(clock).catch(messageOf).then((words) => {
      this.#exitReason = words;
      this.#origin.resolve(null);
      this.#client.close();
    });
  }

  get hasEnded(): boolean {
    return this.#exitReason !== null;
  }

  stop(): void {
    this.#stop.resolve();
  }

  /** Returns the answer, or null if rclone says that the object or folder is missing. */
  async request(path: string, input: object | null, signal: AbortSignal, key?: string): Promise<Bytes | null> {
    const origin = await abortable(this.#origin.promise, signal);
    if (origin === null || this.hasEnded) throw new Error(this.#exitReason ?? "");
    const { status, body } = await fetch(`${origin}/${path}`, {
      headers: {
        authorization: `Basic ${btoa(`pgraft:${this.#password}`)}`,
        "content-type": "application/json",
        "accept-encoding": "identity",
      },
      ...(input && { method: "POST", body: JSON.stringify(input) }),
      client: this.#client,
      signal,
    }).catch(() => Promise.reject(new Error("it has ended")));
    const bytes = body ? await readBounded(body, key ? maxBytesOf(key) : MAX_TRANSFER_BYTES, signal) : new Uint8Array();
    if (bytes === null) throw key ? oversizedObject(key) : new Error("an answer is too large");
    if (status === 200) return bytes;
    const { error } = parseResponse(FAILURE, bytes);
    if (status === 404 && /(object|directory) not found$/.test(error)) return null;
    throw new Error(error);
  }

  async #run(clock: Clock): Promise<string> {
    const { program, args } = inOwnSession("/bin/sh", ["-c", SUPERVISOR, "sh", this.folder, ...COMMAND]);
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
    await child.stdin.close();
    const limits = { clock, timeoutMs: EXIT_TIMEOUT_MS };
    const status = await withTimeout(child.status, limits);
    if (status?.value.code === 127) return "it is not installed";
    return (await log.text(limits)).split("\n").at(-1) || "it has ended";
  }
}

function abortable<T>(promise: Promise<T>, signal: AbortSignal): Promise<T> {
  signal.throwIfAborted();
  return Promise.race([promise, new Promise<never>((_, reject) => signal.addEventListener("abort", reject))]);
}

function parseResponse<T>(schema: v.GenericSchema<unknown, T>, bytes: Bytes | null): T {
  const result = v.safeParse(v.pipe(v.string(), v.parseJson(), schema), new TextDecoder().decode(bytes ?? undefined));
  if (result.success) return result.output;
  throw new Error("its answer is not that of rclone 1.60 or newer");
}

/** What one call of the store works with. */
interface Call {
  readonly daemon: Daemon;
  readonly signal: AbortSignal;
  /** Such as `azure:backups/shop`. */
  readonly fs: string;
}

function operate({ daemon, signal, fs }: Call, operation: string, input: object): Promise<Bytes | null> {
  return daemon.request(`operations/${operation}`, { fs, ...input }, signal);
}

async function listFolder(call: Call, remote: string): Promise<string[]> {
  const answer = await operate(call, "list", { remote, opt: { filesOnly: true, noModTime: true, noMimeType: true } });
  return answer === null ? [] : parseResponse(LIST, answer).list.map(({ Name }) => Name).sort();
}

/** Returns whether the object was there. */
async function removeObject(call: Call, remote: string): Promise<boolean> {
  return await operate(call, "deletefile", { remote }) !== null;
}

async function transfer(
  call: Call,
  operation: string,
  srcFs: string,
  srcRemote: string,
  dstRemote: string,
): Promise<void> {
  const answer = await operate(call, operation, { srcFs, srcRemote, dstFs: call.fs, dstRemote });
  if (answer === null) throw new Error("the bucket, the folder or the upload is missing");
}

/** Removes what nodes were uploading when they died, and returns whether uploads need drafts. */
async function prepareUploads(call: Call): Promise<boolean> {
  // In a bucket an object appears whole. Elsewhere a file grows under its name.
  if (parseResponse(INFO, await operate(call, "fsinfo", {})).Features.BucketBased) return false;
  for (const name of await listFolder(call, DRAFTS)) {
    if (isOldDraft(name)) await removeObject(call, `${DRAFTS}/${name}`);
  }
  return true;
}

async function upload(call: Call, key: string, bytes: Bytes, needsDraft: boolean): Promise<"created" | "exists"> {
  if (parseResponse(STAT, await operate(call, "stat", { remote: key, opt: { filesOnly: true } })).item) return "exists";
  // From a file, because rclone can take a stream that breaks off for a short object.
  const { folder } = call.daemon;
  const name = `${Date.now()}-${crypto.randomUUID()}`;
  const draft = `${DRAFTS}/${name}`;
  try {
    await Deno.writeFile(join(folder, name), bytes, { createNew: true, mode: 0o600 });
    await transfer(call, "copyfile", folder, name, needsDraft ? draft : key);
  } finally {
    await removeIfThere(join(folder, name));
  }
  if (!needsDraft) return "created";
  await transfer(call, "movefile", call.fs, draft, key);
  // If the key was taken meanwhile, rclone has left the draft where it was.
  return await removeObject(call, draft) ? "exists" : "created";
}

/**
 * Keeps objects in a remote of rclone. rclone has no conditional put: it looks, and then writes. So of two processes
 * that create one key at the same moment both may succeed, and the later object stays.
 */
export class RcloneStore implements ObjectStore, AsyncDisposable {
  readonly #closing = new AbortController();
  readonly #signal: AbortSignal;
  /** The one for new calls, and those that finish old ones. */
  readonly #daemons = new Set<Daemon>();
  readonly #creating = new Map<string, Promise<unknown>>();
  #current: Daemon | null = null;
  #needsDrafts: boolean | null = null;

  /** @param remote Such as `azure:backups/shop`. */
  constructor(private readonly remote: string, signal: AbortSignal, private readonly clock: Clock = systemClock()) {
    this.#signal = AbortSignal.any([signal, this.#closing.signal]);
  }

  // Fields, because the layers above a store take its functions without the object.
  readonly create = async (key: string, bytes: Bytes): Promise<"created" | "exists"> => {
    while (this.#creating.has(key)) await endOf(this.#creating.get(key));
    const creating = this.#call(
      "store",
      bytes.length,
      async (call) => upload(call, key, bytes, this.#needsDrafts ??= await prepareUploads(call)),
    ).finally(() => this.#creating.delete(key));
    this.#creating.set(key, creating);
    return await creating;
  };

  readonly read = (key: string): Promise<Bytes | null> => {
    return this.#call(
      "read",
      MAX_TRANSFER_BYTES,
      ({ daemon, fs, signal }) => daemon.request(`[${fs}]/${key}`, null, signal, key),
    );
  };

  readonly list = (folder: string): Promise<string[]> => {
    return this.#call("list", MAX_TRANSFER_BYTES, (call) => listFolder(call, folder));
  };

  readonly remove = async (key: string): Promise<void> => {
    await this.#call("delete", 0, (call) => removeObject(call, key));
  };

  /** Ends all calls and processes. Never rejects. */
  async [Symbol.asyncDispose](): Promise<void> {
    this.#closing.abort();
    for (const daemon of this.#daemons) daemon.stop();
    await Promise.all([...this.#daemons].map(({ ended }) => ended));
  }

  #daemon(): Daemon {
    if (this.#current?.hasEnded === false) return this.#current;
    for (const old of this.#daemons) if (old.hasEnded) this.#daemons.delete(old);
    this.#daemons.add(this.#current = new Daemon(this.clock));
    return this.#current;
  }

  async #call<T>(verb: string, sizeBytes: number, run: (call: Call) => Promise<T>): Promise<T> {
    this.#signal.throwIfAborted();
    const [daemon, fs] = [this.#daemon(), this.remote];
    daemon.calls += 1;
    try {
      return await withDeadline(
        this.clock,
        TIMEOUT_MS + slowestTransferMs(sizeBytes),
        this.#signal,
        (signal) =>
          run({ daemon, fs, signal }).catch((error) => {
            throw signal.aborted ? new Error("it does not answer in time") : error;
          }),
      );
    } catch (error) {
      if (error instanceof ArchiveDamage) throw error;
      // The next call gets new connections, and a configuration that may have been corrected.
      if (this.#current === daemon) this.#current = null;
      this.#signal.throwIfAborted();
      const why = rcloneReason(messageOf(error).replaceAll(basename(daemon.folder), ""));
      throw new RepositoryUnavailable(
        `rclone failed to ${verb} in ${fs} (${why}): make "rclone lsf ${fs}" work for pgraft's user`,
      );
    } finally {
      daemon.calls -= 1;
      if (daemon.calls === 0 && daemon !== this.#current) daemon.stop();
    }
  }
}
