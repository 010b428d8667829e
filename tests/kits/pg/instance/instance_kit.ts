import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import {
  chunksOf,
  describeLogEvent,
  findAccount,
  listPids,
  pidsIn,
  pollUntil,
  readCommandLine,
  Scope,
  systemClock,
} from "../../../../base/mod.ts";
import {
  type CloneOptions,
  createInstance,
  type DataFrame,
  decodeDataFrames,
  encodeDataFrame,
  findBinaries,
  type FirstCopySource,
  type Instance,
  INSTANCE_POLL_MS,
  type InstanceOptions,
  NO_CONTENT,
  type ReplicationRoles,
  type ServerFileSettings,
  tablespaceLocations,
  titleOf,
} from "../../../../pg/instance/mod.ts";
import type { SourceMessage } from "../../../../pg/instance/clone/protocol.ts";
import { createScramVerifier } from "../../../../pg/protocol/mod.ts";
import { freePort } from "../../base/ports.ts";
import { noteSharedMemory, removeSharedMemory } from "../../postgres/shared_memory.ts";
import { runTool, tryTool } from "../../programs.ts";

/** The PostgreSQL binaries under test. The `has…` fields show some of the tools that a build from npm lacks. */
export const PROGRAMS = await findBinaries(null);

/** The replication role's password, with all characters that need escaping. */
export const PASSWORD = "se'c:r\\et-9f3";

/** The member's role as which the instances of most tests stream, clone and rewind. */
export const LOGIN = { replicationUser: "pgraft_replication_9", replicationPassword: PASSWORD } as const;

/** The roles of a primary that admits {@linkcode LOGIN}. */
export const ROLES: ReplicationRoles = new Map([[LOGIN.replicationUser, createScramVerifier(PASSWORD)]]);

/** A synchronous standby name that no server has. */
export const ABSENT_STANDBY = "pgraft_nobody";

/** The timeout for any server operation. */
export const LIMIT_MS = 20_000;

/** The initial settings: no upstream, closed to clients. */
export const STANDALONE: ServerFileSettings = {
  failoverTimeoutMs: 5000,
  upstream: null,
  ...LOGIN,
  synchronousStandbyNames: "",
  hba: "closed",
};

/** An instance with its options and log. */
export interface TestInstance {
  readonly instance: Instance;
  readonly options: InstanceOptions;
  readonly dataDir: string;
  readonly port: number;
  readonly log: string[];
}

/** Creates the instances of a test. */
export interface InstanceKit {
  readonly root: string;
  make(name: string, more?: Partial<InstanceOptions>): Promise<TestInstance>;
  /** Creates an instance with an initialized data directory. */
  initialized(name: string, more?: Partial<InstanceOptions>): Promise<TestInstance>;
  /** Starts a primary without standbys. */
  primary(name: string, more?: Partial<InstanceOptions>): Promise<TestInstance>;
  /** Starts a standby that streams from `of`. */
  standby(name: string, of: TestInstance, more?: Partial<InstanceOptions>): Promise<TestInstance>;
  /** Registers a cleanup function, which runs even if the test fails. */
  defer(run: () => Promise<unknown> | void): void;
}

/** Waits for a condition. The timeout error includes `what`. */
export async function waitUntil(what: string, look: () => Promise<boolean> | boolean): Promise<void> {
  const seen = await pollUntil(async () => await look() ? true : null, {
    clock: systemClock(),
    timeoutMs: LIMIT_MS,
    everyMs: INSTANCE_POLL_MS,
  });
  if (seen === null) throw new Error(`This did not come true: ${what}`);
}

/** Returns the settings for a standby that streams from `of`. */
export function following(of: TestInstance, name: string): ServerFileSettings {
  return {
    ...STANDALONE,
    upstream: { host: "127.0.0.1", port: of.port, applicationName: name, slotName: `pgraft_${name}` },
  };
}

/** Kills all processes under `root` and removes the directory. */
async function clear(root: string): Promise<void> {
  const names = (await Array.fromAsync(Deno.readDir(root))).map(({ name }) => join(root, name));
  await waitUntil(`nobody is left in ${root}`, () => {
    const left = names.flatMap(pidsIn);
    noteSharedMemory(left);
    for (const pid of left) Deno.kill(pid, "SIGKILL");
    return left.length === 0;
  });
  await removeSharedMemory();
  await Deno.remove(root, { recursive: true });
}

let template: Promise<string> | null = null;

/** Copies a cached data directory, because initdb takes most of a second. */
async function copyTemplate(dataDir: string): Promise<void> {
  template ??= makeTemplate();
  await runTool(["cp", "-a", "--", await template, dataDir]);
}

async function makeTemplate(): Promise<string> {
  const root = await Deno.makeTempDir({ prefix: "pgraft-template-" });
  addEventListener("unload", () => Deno.removeSync(root, { recursive: true }));
  await Deno.chmod(root, 0o755);
  const made = await kitIn(await Deno.realPath(root), []).make("data");
  await made.instance.bootstrap.initialize({ firstContent: { ...NO_CONTENT, initdbOptions: ["--wal-segsize=1"] } });
  await made.instance.close();
  // A killed server then leaves nothing in /dev/shm.
  await Deno.writeTextFile(join(made.dataDir, "postgresql.conf"), "dynamic_shared_memory_type = mmap\n", {
    append: true,
  });
  return made.dataDir;
}

function kitIn(root: string, undo: (() => Promise<unknown> | void)[]): InstanceKit {
  const kit: InstanceKit = {
    root,
    make: async (name, more = {}) => {
      const log: string[] = [];
      const options: InstanceOptions = {
        binaries: PROGRAMS,
        dataDir: join(root, name),
        runDir: join(root, `${name}.run`),
        listen: { host: "127.0.0.1", port: freePort() },
        superuser: "postgres",
        replicationUser: "pgraft_replication",
        clusterName: "test",
        parameters: new Map(),
        hbaRules: [],
        log: (level, code, _message, fields) => log.push(`${level}: ${describeLogEvent(code, fields)}`),
        ...more,
      };
      const instance = await createInstance(options);
      undo.push(async () => {
        await instance.stop("immediate");
        await instance.close();
      });
      const { dataDir, listen: { port } } = options;
      return { instance, options, dataDir, port, log };
    },
    initialized: async (name, more) => {
      const made = await kit.make(name, more);
      await copyTemplate(made.dataDir);
      return made;
    },
    primary: async (name, more) => {
      const made = await kit.initialized(name, more);
      await made.instance.files.render(STANDALONE);
      await made.instance.start();
      await made.instance.promote({ timeoutMs: LIMIT_MS });
      await made.instance.logins.setReplicationRoles(ROLES, { timeoutMs: LIMIT_MS });
      return made;
    },
    standby: async (name, of, more) => {
      const made = await kit.make(name, more);
      const { slots } = await of.instance.status.observe({ timeoutMs: LIMIT_MS });
      await of.instance.slots.setSlots([...slots, `pgraft_${name}`]);
      await made.instance.rejoin.clone(firstCloneFrom(of));
      await made.instance.files.render(following(of, name));
      await made.instance.start();
      await waitUntil(`${name} streams`, () => isStreaming(made));
      return made;
    },
    defer: (run) => undo.push(run),
  };
  return kit;
}

/** Changes or delays the bytes of a backup on their way to the receiver. */
export type Link = (bytes: AsyncIterable<Uint8Array>) => AsyncIterable<Uint8Array>;

/** The options of a clone from an instance in this process. */
export function cloneFrom(source: TestInstance, link: Link = (bytes) => bytes): CloneOptions {
  return {
    sourceName: "the source",
    systemId: null,
    async *openBackup(requests, signal): AsyncGenerator<Uint8Array> {
      await using sender = new Scope(signal);
      const { frames, ended } = source.instance.backup({
        openRequests: (sending) => chunksOf({ body: requests }, sending),
        signal: sender.signal,
      });
      sender.spawn(() => ended);
      yield* link(chunksOf({ body: frames }, signal));
    },
  };
}

/** Like {@linkcode cloneFrom}, but lets pg_basebackup fill an empty directory, as the source's agent would. */
export function firstCloneFrom(source: TestInstance, link?: Link): CloneOptions {
  const firstCopySource = async (): Promise<FirstCopySource | null> => {
    const hasTablespaces = (await tablespaceLocations(source.dataDir)).length > 0;
    return hasTablespaces ? null : { ...LOGIN, address: { host: "127.0.0.1", port: source.port } };
  };
  return { ...cloneFrom(source, link), firstCopySource };
}

/** A link that breaks after so many bytes. */
export function cutAt(limit: number): Link {
  return async function* (bytes): AsyncGenerator<Uint8Array> {
    let left = limit;
    for await (const chunk of bytes) {
      yield chunk.subarray(0, left);
      left -= chunk.length;
      if (left <= 0) return;
    }
  };
}

/** A link that passes each frame through a function, which can replace it or throw. */
export function rewriting(
  rewrite: (frame: DataFrame<SourceMessage>) => DataFrame<SourceMessage> | Promise<DataFrame<SourceMessage>>,
): Link {
  return async function* (bytes): AsyncGenerator<Uint8Array> {
    for await (const frame of decodeDataFrames<SourceMessage>(bytes)) {
      const { header, data } = await rewrite(frame);
      yield encodeDataFrame(header, data);
    }
  };
}

/** A link that breaks in place of the first frame of a type. */
export function cutBefore(type: SourceMessage["type"]): Link {
  return rewriting((frame) => {
    if (frame.header.type === type) throw new Error("The link broke");
    return frame;
  });
}

/** Whether a standby streams. */
export async function isStreaming(made: TestInstance): Promise<boolean> {
  const view = await made.instance.status.observe({ timeoutMs: LIMIT_MS });
  return view.receiver?.status === "streaming";
}

/** Returns whether a standby has replayed all WAL that its upstream has flushed. */
export async function hasReplayedAll(standby: TestInstance, primary: TestInstance): Promise<boolean> {
  const there = await primary.instance.status.observe({ timeoutMs: LIMIT_MS });
  const here = await standby.instance.status.observe({ timeoutMs: LIMIT_MS });
  return (here.replayLsn ?? 0) >= (there.flushLsn ?? Infinity);
}

async function undoAll(root: string, undo: readonly (() => Promise<unknown> | void)[]): Promise<void> {
  const ends = await Promise.allSettled(undo.toReversed().map(async (run) => await run()));
  await clear(root);
  for (const end of ends) if (end.status === "rejected") throw end.reason;
}

/** The result of {@linkcode runFileAsUser}: null before the run, an empty string for success. */
const asUser: { outcome: Promise<string> | null } = { outcome: null };

/**
 * PostgreSQL refuses to run as root, so this reruns the whole test file once in a user namespace. There the process
 * and its children appear as an ordinary user but can still read root's files.
 */
async function runFileAsUser(): Promise<string> {
  const { uid, gid } = findAccount("postgres") ?? { uid: 65534, gid: 65534 };
  const words = readCommandLine(Deno.pid);
  const at = words.indexOf("--filter");
  const { code, stdout, stderr } = await tryTool([
    ...["unshare", "--user", `--map-user=${uid}`, `--map-group=${gid}`],
    ...[Deno.execPath(), "test", "-A", "--no-check"],
    ...at < 0 ? [] : words.slice(at, at + 2),
    fileURLToPath(Deno.mainModule),
  ]);
  return code === 0 ? "" : `As an ordinary user the tests of this file fail, or can't be run:\n${stdout}${stderr}`;
}

/** Runs a test with an instance kit in a new directory below `parent`, and cleans up even after a failure. */
export async function withInstances(test: (kit: InstanceKit) => Promise<void>, parent = tmpdir()): Promise<void> {
  if (Deno.uid() === 0) {
    const failure = await (asUser.outcome ??= runFileAsUser());
    if (failure !== "") throw new Error(failure);
    return;
  }
  const root = await Deno.makeTempDir({ dir: parent, prefix: "pgraft-instance-" });
  const undo: (() => Promise<unknown> | void)[] = [];
  try {
    await Deno.chmod(root, 0o755);
    await test(kitIn(await Deno.realPath(root), undo));
  } finally {
    await undoAll(root, undo);
  }
}

/** Returns the titles of all processes, which any local user can read. */
export function allProcessTitles(): string {
  return listPids().map(titleOf).join("\n");
}

/** Inserts a row into the test table, creating the table if needed. */
export async function writeRow(made: TestInstance, id: number): Promise<void> {
  await made.instance.query("create table if not exists public.t (id int)");
  await made.instance.query("insert into public.t values ($1::int)", [id]);
}

/** Reads the rows of the test table. */
export async function readRows(made: TestInstance): Promise<number[]> {
  const rows = await made.instance.query<{ id: number }>("select id from public.t order by id");
  return rows.map(({ id }) => id);
}
