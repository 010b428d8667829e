/**
 * Tests backup repositories that are reached through rclone, against real SFTP and S3 servers.
 *
 * @module
 */
import { assert, assertEquals, assertRejects } from "@std/assert";
import { existsSync } from "node:fs";
import { join } from "node:path";
import { listNames, listPids, readCommandLine, readProcessStat, sendSignal } from "../../../base/mod.ts";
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
import { REPOSITORY } from "../../wording/patterns/repository.ts";

const { signal } = new AbortController();

/** Defines the remote `vault` for this process and its children. */
function defineRemote(options: Record<string, string>): Disposable {
  const stack = new DisposableStack();
  // With it, rclone 1.60 fails to reach any bucket of S3.
  Deno.env.delete("AWS_CA_BUNDLE");
  const variables = Object.entries(options).map(([name, value]) => [`_VAULT_${name.toUpperCase()}`, value]);
  for (const [name, value = ""] of [...variables, ["", "/dev/null"]]) {
    Deno.env.set(`RCLONE_CONFIG${name}`, value);
    stack.defer(() => Deno.env.delete(`RCLONE_CONFIG${name}`));
  }
  return stack;
}

/** Serves a directory by SFTP, as the remote `vault`. */
async function serveSftp({ root, path }: TestRepository, port: number): Promise<AsyncDisposable> {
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

/** Returns the PIDs of the `rclone rcd` daemons that a process has started. */
function findDaemons(parent = Deno.pid): number[] {
  return listPids().filter((pid) => readProcessStat(pid)?.parent === parent && readCommandLine(pid)[1] === "rcd");
}

Deno.test("an SFTP server works as a backup repository", async (t) => {
  await using repository = await createTestRepository();
  const [port = 0] = allocatePorts(1);

  // Leave a draft of an upload that was abandoned long ago.
  const drafts = join(repository.path, "shop/.drafts");
  await Deno.mkdir(drafts, { recursive: true });
  await Deno.writeTextFile(join(drafts, `1000000000000-${crypto.randomUUID()}`), "");
  await using store = new RcloneStore("vault:shop", signal, createSkippingClock());

  {
    await using _server = await serveSftp(repository, port);
    await checkStoreContract(t, { ...store }, async (key) => {
      await Deno.writeTextFile(join(repository.path, "shop", key), "");
      // The contract writes many keys directly to the directory, and this is the last of them.
      if (key !== "many/1000") return;
      await until(async () => (await store.list("many")).length > 1000 || null, {
        what: "the server's cache sees the files",
      });
    });

    await t.step("drafts are cleaned up, and another process cannot overwrite an object", async () => {
      assertEquals(await listNames(drafts), []);
      await using other = new RcloneStore("vault:shop", signal, createSkippingClock());
      assertEquals(await other.create("top", randomObject(5)), "exists");
    });
  }

  await t.step("calls fail while the server is unreachable, instead of finding nothing", async () => {
    for (const call of ["read", "list", "remove", "create"] as const) {
      using _remote = defineRemote({ type: "sftp", host: "127.0.0.1", port: `${port}` });
      await assertRejects(() => store[call]("top", randomObject(1)), Error, "rclone failed");
    }
  });

  await t.step("calls work again when the server is back, and after rclone was killed", async () => {
    await using _server = await serveSftp(repository, port);
    assertEquals(await store.list(""), ["top"]);

    for (const pid of findDaemons()) sendSignal(pid, "SIGKILL");
    assertEquals(await until(() => store.list(""), { what: "a new rclone answers" }), ["top"]);
  });
});

Deno.test("an S3 bucket works as a backup repository through rclone", async (t) => {
  await using s3 = await startS3Server();
  using _remote = defineRemote({
    type: "s3",
    provider: "Minio",
    endpoint: s3.directEndpoint,
    region: s3.region,
    access_key_id: s3.accessKeyId,
    secret_access_key: s3.secretAccessKey,
  });

  await using store = new RcloneStore(`vault:${s3.bucket}/shop`, signal, createSkippingClock());
  await checkStoreContract(t, store, (key) => s3.request("PUT", `${s3.bucket}/shop/${key}`, {}, "x"));
});

Deno.test("`RcloneStore` reports an unknown remote and a missing rclone", async () => {
  await using store = new RcloneStore("nowhere:shop", signal, createSkippingClock());
  await assertRejects(() => store.read("x"), Error, "didn't find section in config file");

  // Use a PATH that has the helper programs, but not rclone.
  const path = Deno.env.get("PATH") ?? "";
  await using repository = await createTestRepository();
  for (const name of ["rm", "nice"]) await Deno.symlink(`/usr/bin/${name}`, join(repository.path, name));
  Deno.env.set("PATH", repository.path);
  await assertRejects(() => store.read("x"), Error, "is not installed").finally(() => Deno.env.set("PATH", path));
});

Deno.test("a cluster backs up over SFTP, and rclone exits when its node is killed", async () => {
  await using repository = await createTestRepository();
  await using _server = await serveSftp(repository, allocatePorts(1)[0] ?? 0);
  const flags = { ...repository.flags, "backup-repository": "rclone:vault:shop", "backup-test-interval": "0" };
  const command = ["env", `TMPDIR=${repository.root}`, Deno.execPath(), ...RUN_PGRAFT];
  await withPgCluster({ size: 1, flags, command }, async (cluster) => {
    await untilRestorable(cluster);
    await runBackupCtl(cluster, "verify");

    const { pid } = (await cluster.untilWritable()).primary.agent.process();
    const daemons = findDaemons(pid);
    // Each daemon has a child that removes its temporary folder, which is that child's fifth argument.
    const folders = listPids().filter((child) => daemons.includes(readProcessStat(child)?.parent ?? 0))
      .map((child) => readCommandLine(child)[4] ?? "");
    assert(folders.length > 0 && folders.every(existsSync));

    sendSignal(pid, "SIGKILL");
    await until(() => !daemons.some((daemon) => readCommandLine(daemon)[0]) && !folders.some(existsSync) || null, {
      what: "rclone exits and its folder is removed",
    });
  });
});

Deno.test("a hostile repository can neither run a program through a file name nor exhaust memory through a file size", async () => {
  await using repository = await createTestRepository();
  await using _server = await serveSftp(repository, allocatePorts(1)[0] ?? 0);
  const flags = { ...repository.flags, "backup-repository": "rclone:vault:shop", "backup-test-interval": "0" };
  await withPgCluster({ size: 1, flags }, async (cluster) => {
    const { archive } = await untilRestorable(cluster);
    const { agent } = (await cluster.untilWritable()).primary;
    const residentBytes = async (): Promise<number> =>
      (await readUsage([agent.process().pid]))[0]?.residentBytes ?? NaN;
    const before = await residentBytes();

    // rclone could take this name for a remote with an ssh command.
    const shop = join(repository.path, "shop");
    const id = archive?.id ?? "";
    const name = "..\\..\\..\\..\\[:sftp,host=x,ssh='touch ran':]x";
    await Deno.writeTextFile(join(shop, id, "history", name), "");
    await Deno.remove(join(shop, "archives", id));
    await Deno.remove(join(shop, "pgraft-target.json"));

    await until(() => agent.process().output().includes(REPOSITORY.foreignObject) || null, {
      what: "the node reports the name",
      timeoutMs: BACKUP_WAIT_MS,
    });
    await untilRestorable(cluster);
    assert(existsSync(join(shop, id, "history", name)));

    // Grow the marker to 600 MB. The node must refuse it without reading it all.
    await Deno.truncate(join(shop, "pgraft-target.json"), 600 << 20);
    await untilBackups(
      cluster,
      "the marker is refused",
      (json) => JSON.stringify(json).includes(REPOSITORY.objectTooLarge),
    );
    const grownBytes = await residentBytes() - before;
    print(`a marker of 600 MB: ${grownBytes >> 20} MB more`);
    assert(grownBytes < 150 << 20);
  });
});
