/**
 * Tests backup repositories that are reached through rclone, against real SFTP and S3 servers.
 *
 * `RcloneStore` stores objects through an `rclone rcd` daemon that it starts. `checkStoreContract()` runs the steps
 * that every kind of storage must pass, and leaves the object `top`. The steps of each test run in order.
 *
 * @module
 */
import { assert, assertEquals, assertGreater, assertRejects } from "@std/assert";
import { existsSync } from "node:fs";
import { join } from "node:path";
import {
  listNames,
  listPids,
  pathExists,
  present,
  readCommandLine,
  readProcessStat,
  sendSignal,
} from "../../../base/mod.ts";
import { RcloneStore } from "../../../server/backup/storage/rclone.ts";
import { readUsage } from "../../bench/measure/usage.ts";
import { allocatePorts } from "../../kits/base/ports.ts";
import { print } from "../../kits/base/print.ts";
import { RUN_PGRAFT, startProcess, until } from "../../kits/nodes/mod.ts";
import {
  BACKUP_WAIT_MS,
  createTestRepository,
  runBackupCtl,
  type TestRepository,
  untilBackups,
  untilRestorable,
} from "../../kits/postgres/backup_kit.ts";
import { withPgCluster } from "../../kits/postgres/mod.ts";
import { startS3Server } from "../../kits/s3/mod.ts";
import { checkStoreContract, createSkippingClock, randomObject } from "../../kits/server/store/mod.ts";
import { step } from "../../kits/steps.ts";
import { REPOSITORY } from "../../wording/patterns/repository.ts";
import { NO_SCHEDULED_VERIFY, restorableArchiveId } from "./support.ts";

const MB = 1024 * 1024;
/** Far more than a node accepts for any object. */
const HOSTILE_FILE_MB = 600;
/** A quarter of that, so a node that has read the whole file would exceed it. */
const MAX_GROWTH_MB = 150;
const NEVER_ABORTED = new AbortController().signal;
/** The file that marks a directory as a backup repository. */
const MARKER_FILE = "pgraft-target.json";
const SFTP_REPOSITORY_FLAGS = { "backup-repository": "rclone:vault:shop", ...NO_SCHEDULED_VERIFY };

/** Opens a store whose clock skips the pauses between retries. */
function openStore(remote: string): RcloneStore {
  return new RcloneStore(remote, NEVER_ABORTED, createSkippingClock());
}

function freePort(): number {
  return present(allocatePorts(1)[0], "a port");
}

/** Defines the rclone remote `vault` in the environment of this process and its children. */
function defineRemote(options: Record<string, string>): Disposable {
  const stack = new DisposableStack();
  const setVariable = (name: string, value: string): void => {
    Deno.env.set(name, value);
    stack.defer(() => Deno.env.delete(name));
  };
  // With it, rclone 1.60 fails to reach any bucket of S3.
  Deno.env.delete("AWS_CA_BUNDLE");
  setVariable("RCLONE_CONFIG", "/dev/null");
  for (const [name, value] of Object.entries(options)) setVariable(`RCLONE_CONFIG_VAULT_${name.toUpperCase()}`, value);
  return stack;
}

/** Serves a directory by SFTP, as the remote `vault`. */
async function serveSftp({ root, path }: TestRepository, port = freePort()): Promise<AsyncDisposable> {
  await using stack = new AsyncDisposableStack();
  const server = stack.use(startProcess({
    name: "sftp",
    command: "rclone",
    args: [
      "serve",
      "sftp",
      path,
      `--addr=127.0.0.1:${port}`,
      "--user=u",
      "--pass=p",
      // With 0, newer versions spin.
      "--dir-cache-time=1s",
      `--cache-dir=${root}/cache`,
    ],
  }));
  const { stdout } = await new Deno.Command("rclone", { args: ["obscure", "p"] }).output();
  const pass = new TextDecoder().decode(stdout).trim();
  stack.use(defineRemote({ type: "sftp", host: "127.0.0.1", port: `${port}`, user: "u", pass }));
  await until(() => server.output().includes("listening") || null, {
    what: "the SFTP server listens",
    timeoutMs: BACKUP_WAIT_MS,
  });
  return stack.move();
}

function childrenOf(parent: number): number[] {
  return listPids().filter((pid) => readProcessStat(pid)?.parent === parent);
}

/** Returns the PIDs of the `rclone rcd` daemons that a process has started. */
function daemonsOf(parent: number): number[] {
  return childrenOf(parent).filter((pid) => readCommandLine(pid)[1] === "rcd");
}

/** A daemon has a child that waits to remove its temporary folder, which is that child's fifth argument. */
function temporaryFoldersOf(daemon: number): string[] {
  return childrenOf(daemon).map((child) => readCommandLine(child)[4] ?? "");
}

function isRunning(pid: number): boolean {
  return Boolean(readCommandLine(pid)[0]);
}

/** Writes an object behind the back of the SFTP server, as the contract's steps do to set up their cases. */
async function writeDirectly(store: RcloneStore, directory: string, key: string): Promise<void> {
  await Deno.writeTextFile(join(directory, key), "");
  // One step writes the keys up to many/1000, and then lists them.
  if (key !== "many/1000") return;
  await until(async () => assertGreater((await store.list("many")).length, 1000), {
    what: "the server's cache sees the files",
  });
}

Deno.test("RcloneStore on an SFTP server", async (t) => {
  await using repository = await createTestRepository();
  const port = freePort();
  const storeDir = join(repository.path, "shop");
  // An upload goes to a draft first, whose name starts with its time. This one was abandoned in 2001.
  const draftsDir = join(storeDir, ".drafts");
  await Deno.mkdir(draftsDir, { recursive: true });
  await Deno.writeTextFile(join(draftsDir, `1000000000000-${crypto.randomUUID()}`), "");
  await using store = openStore("vault:shop");
  await using firstServer = await serveSftp(repository, port);

  // The layers above a store copy its methods without binding them, as this spread does.
  await checkStoreContract(t, { ...store }, (key) => writeDirectly(store, storeDir, key));

  await t.step("leaves no draft, not even an abandoned one", async () => {
    assertEquals(await listNames(draftsDir), []);
  });

  await t.step("does not overwrite an object that another store has created", async () => {
    await using otherStore = openStore("vault:shop");

    // The contract's steps have left `top`. The new object's size is arbitrary.
    const result = await otherStore.create("top", randomObject(5));

    assertEquals(result, "exists");
  });

  await firstServer[Symbol.asyncDispose]();

  await t.step("fails while the server is unreachable, instead of finding nothing", async () => {
    using _remote = defineRemote({ type: "sftp", host: "127.0.0.1", port: `${port}` });

    await assertRejects(() => store.read("top"), Error, "rclone failed");
    await assertRejects(() => store.list("top"), Error, "rclone failed");
    await assertRejects(() => store.remove("top"), Error, "rclone failed");
    await assertRejects(() => store.create("top", randomObject(1)), Error, "rclone failed");
  });

  await using _secondServer = await serveSftp(repository, port);

  await t.step("works again when the server is back", async () => {
    assertEquals(await store.list(""), ["top"]);
  });

  await t.step("works again after rclone was killed", async () => {
    for (const pid of daemonsOf(Deno.pid)) sendSignal(pid, "SIGKILL");

    const names = await until(() => store.list(""), { what: "a new rclone answers" });

    assertEquals(names, ["top"]);
  });
});

Deno.test("RcloneStore on an S3 bucket", async (t) => {
  await using s3 = await startS3Server();
  using _remote = defineRemote({
    type: "s3",
    provider: "Minio",
    endpoint: s3.directEndpoint,
    region: s3.region,
    access_key_id: s3.accessKeyId,
    secret_access_key: s3.secretAccessKey,
  });
  await using store = openStore(`vault:${s3.bucket}/shop`);

  await checkStoreContract(t, store, (key) => s3.request("PUT", `${s3.bucket}/shop/${key}`, {}, "x"));
});

Deno.test("RcloneStore reports an unknown remote", async () => {
  await using store = openStore("nowhere:shop");

  // These are rclone's words for a remote that is not defined.
  await assertRejects(() => store.read("x"), Error, "didn't find section in config file");
});

Deno.test("RcloneStore reports that rclone is not installed", async () => {
  await using store = openStore("nowhere:shop");
  // This directory has the other programs that the store runs, but not rclone.
  await using binDir = await createTestRepository();
  for (const name of ["rm", "nice"]) await Deno.symlink(`/usr/bin/${name}`, join(binDir.path, name));
  const originalPath = Deno.env.get("PATH") ?? "";
  using cleanup = new DisposableStack();
  cleanup.defer(() => Deno.env.set("PATH", originalPath));
  Deno.env.set("PATH", binDir.path);

  await assertRejects(() => store.read("x"), Error, "is not installed");
});

Deno.test("a cluster with an SFTP repository", async (t) => {
  await using repository = await createTestRepository();
  await using _server = await serveSftp(repository);
  const flags = { ...repository.flags, ...SFTP_REPOSITORY_FLAGS };
  const command = ["env", `TMPDIR=${repository.root}`, Deno.execPath(), ...RUN_PGRAFT];
  await withPgCluster({ size: 1, flags, command }, async (cluster) => {
    await step(t, "takes a backup that passes a test restore", async () => {
      await untilRestorable(cluster);
      await runBackupCtl(cluster, "verify");
    });

    await step(t, "leaves nothing of rclone behind when its node is killed", async () => {
      const { pid } = (await cluster.untilWritable()).primary.agent.process();
      const daemons = daemonsOf(pid);
      const folders = daemons.flatMap(temporaryFoldersOf);
      assertGreater(folders.length, 0);
      assert(folders.every(existsSync));

      sendSignal(pid, "SIGKILL");

      await until(() => {
        assertEquals(daemons.filter(isRunning), []);
        assertEquals(folders.filter(existsSync), []);
      }, { what: "rclone exits and its folder is removed" });
    });
  });
});

Deno.test("a hostile SFTP repository", async (t) => {
  await using repository = await createTestRepository();
  await using _server = await serveSftp(repository);
  const storeDir = join(repository.path, "shop");
  await withPgCluster({ size: 1, flags: { ...repository.flags, ...SFTP_REPOSITORY_FLAGS } }, async (cluster) => {
    const archiveId = await restorableArchiveId(cluster);
    const { agent } = (await cluster.untilWritable()).primary;
    const residentBytes = async (): Promise<number> =>
      (await readUsage([agent.process().pid]))[0]?.residentBytes ?? NaN;
    const residentBytesBefore = await residentBytes();

    await step(t, "cannot run a program through a file name", async () => {
      // rclone could take this name for a remote with an ssh command.
      const hostileFile = join(storeDir, archiveId, "history", "..\\..\\..\\..\\[:sftp,host=x,ssh='touch ran':]x");
      await Deno.writeTextFile(hostileFile, "");

      // The loss of these two objects makes the node look through the archive.
      await Deno.remove(join(storeDir, "archives", archiveId));
      await Deno.remove(join(storeDir, MARKER_FILE));

      await until(() => agent.process().output().includes(REPOSITORY.foreignObject) || null, {
        what: "the node reports the name",
        timeoutMs: BACKUP_WAIT_MS,
      });
      await untilRestorable(cluster);
      assert(await pathExists(hostileFile));
    });

    await step(t, "cannot exhaust the node's memory through a file size", async () => {
      await Deno.truncate(join(storeDir, MARKER_FILE), HOSTILE_FILE_MB * MB);

      await untilBackups(
        cluster,
        "the marker is refused",
        (listing) => JSON.stringify(listing).includes(REPOSITORY.objectTooLarge),
      );

      const grownMb = (await residentBytes() - residentBytesBefore) / MB;
      print(`a marker of 600 MB: ${Math.floor(grownMb)} MB more`);
      assert(grownMb < MAX_GROWTH_MB);
    });
  });
});
