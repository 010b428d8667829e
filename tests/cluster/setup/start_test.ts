// Runs `pgraft serve` with configurations that cannot work, and checks its error message and that it leaves no files.

import { assert, assertEquals, assertMatch, assertNotEquals } from "@std/assert";
import { join } from "node:path";
import { findBinaries } from "../../../pg/instance/mod.ts";
import { allocatePorts } from "../../kits/base/ports.ts";
import { chownToNodeUser, RUN_PGRAFT, startProcess, until } from "../../kits/nodes/mod.ts";
import { listing, ownerOf } from "../../kits/postgres/fault_kit.ts";
import { findProgram } from "../../kits/programs.ts";
import { SERVE } from "../../wording/patterns/serve.ts";

/** Starts a node, asserts that it exits with an error, and returns its output. */
async function serveUntilFailure(root: string, flags: Readonly<Record<string, string>>): Promise<string> {
  const [raft, api, port] = allocatePorts(3);
  await Deno.writeTextFile(join(root, "secret"), crypto.randomUUID(), { mode: 0o600 });
  await chownToNodeUser(root);
  const allFlags = {
    "node-id": "1",
    "node-data-dir": join(root, "node1"),
    "cluster-secret-file": join(root, "secret"),
    "cluster-members": `1@127.0.0.1:${raft}`,
    "raft-listen": `127.0.0.1:${raft}`,
    "api-listen": `127.0.0.1:${api}`,
    "postgresql-managed": "true",
    "postgresql-listen": `127.0.0.1:${port}`,
    "postgresql-data-dir": join(root, "pg"),
    ...flags,
  };

  const args = Object.entries(allFlags).map(([name, value]) => `--${name}=${value}`);
  await using node = startProcess({
    name: "a node that cannot start",
    command: Deno.execPath(),
    args: [...RUN_PGRAFT, "serve", ...args],
  });
  const { code } = await until(() => node.status(), { what: `the node exits; its output is ${node.output()}` });
  await node.ended;
  assertNotEquals(code, 0);
  return node.output();
}

async function withTempDir(run: (root: string) => Promise<void>): Promise<void> {
  const root = await Deno.makeTempDir({ prefix: "pgraft-start-" });
  try {
    await Deno.chmod(root, 0o755);
    await run(root);
  } finally {
    await Deno.remove(root, { recursive: true });
  }
}

/** Lists the files under a directory recursively, except for the `format` marker. */
async function filesIn(directory: string): Promise<string[]> {
  const files: string[] = [];
  for await (const { name, isDirectory } of Deno.readDir(directory)) {
    const path = join(directory, name);
    files.push(...isDirectory ? await filesIn(path) : [path]);
  }
  return files.filter((path) => !path.endsWith("/format")).sort();
}

/** Returns a supported major version that this machine does not have. */
async function missingMajor(): Promise<string> {
  for (const major of [14, 15, 16, 17]) {
    if (await findBinaries(null, major).catch(() => null) === null) {
      return String(major);
    }
  }
  return "18";
}

Deno.test("serve exits with an explanation, and changes nothing, if", async (t) => {
  await t.step("bin_dir contains no binaries", () =>
    withTempDir(async (root) => {
      const output = await serveUntilFailure(root, { "postgresql-bin-dir": root });
      assertMatch(output, /no .*postgres.*(install|set|correct|bin_dir)/i);
      assertEquals(await filesIn(root), [join(root, "secret")]);
    }));

  await t.step("the requested version is not installed and from_npm is off", () =>
    withTempDir(async (root) => {
      const output = await serveUntilFailure(root, { "postgresql-version": await missingMajor() });
      assertMatch(output, /from_npm = true/);
      assertEquals(await filesIn(root), [join(root, "secret")]);
    }));

  await t.step("the data directory contains unrelated files", () =>
    withTempDir(async (root) => {
      await Deno.mkdir(join(root, "pg"));
      const letters = join(root, "pg", "letters.txt");
      await Deno.writeTextFile(letters, "Dear");

      const output = await serveUntilFailure(root, {});
      assertMatch(output, /pg\\" is not empty and is not a PostgreSQL data directory\. Choose/);
      assertEquals(await filesIn(root), [letters, join(root, "secret")]);
    }));

  await t.step("the data directory was written by a newer PostgreSQL", () =>
    withTempDir(async (root) => {
      const dataDir = join(root, "pg");
      const owner = ownerOf("postgres");
      await Deno.mkdir(join(dataDir, "global"), { recursive: true, mode: 0o700 });
      await Deno.writeTextFile(join(dataDir, "PG_VERSION"), "99\n");
      await Deno.writeFile(join(dataDir, "global", "pg_control"), new Uint8Array(8192));
      if (owner) await Deno.chown(dataDir, owner.uid, owner.gid);
      const before = await listing(dataDir);

      const output = await serveUntilFailure(root, {});
      assertMatch(output, /was written by PostgreSQL 99.*(install|upgrade)/);
      assertEquals(await listing(dataDir), before);
    }));

  await t.step("the data directory belongs to another cluster", () =>
    withTempDir(async (root) => {
      const dataDir = join(root, "pg");
      const owner = ownerOf("postgres");
      await Deno.mkdir(dataDir, { mode: 0o700 });
      if (owner) await Deno.chown(dataDir, owner.uid, owner.gid);
      const { success } = await new Deno.Command(findProgram("initdb"), {
        args: ["-D", dataDir, "-A", "trust", "--no-sync"],
        cwd: "/",
        stdout: "null",
        stderr: "null",
        ...owner,
      }).output();
      assert(success);
      const before = await listing(dataDir);

      const output = await serveUntilFailure(root, {});
      assertMatch(output, /pgraft did not create.*(choose|move)/);
      assertEquals(await listing(dataDir), before);
    }));

  await t.step("the configuration sets a parameter that pgraft manages", () =>
    withTempDir(async (root) => {
      const config = join(root, "pgraft.conf");
      await Deno.writeTextFile(config, "[postgresql.parameters]\nfsync = off\n");

      const output = await serveUntilFailure(root, { config });
      assertMatch(output, /fsync, which is managed by pgraft: .*remove it/);
      assertEquals(await filesIn(root), [config, join(root, "secret")]);
    }));

  await t.step("PostgreSQL would run as root", async () => {
    if (Deno.uid() !== 0) return;
    await withTempDir(async (root) => {
      const output = await serveUntilFailure(root, { "postgresql-os-user": "root" });
      assertMatch(output, SERVE.rootRefused);
      assertEquals(await filesIn(root), [join(root, "secret")]);
    });
  });

  await t.step("PostgreSQL's port is in use", () =>
    withTempDir(async (root) => {
      using occupied = Deno.listen({ hostname: "127.0.0.1", port: 0 });

      const output = await serveUntilFailure(root, { "postgresql-listen": `127.0.0.1:${occupied.addr.port}` });
      assertMatch(output, /is already in use.*stop the process/i);
    }));
});

Deno.test("serve warns about replication without TLS only if its advertised address is not loopback", () =>
  withTempDir(async (root) => {
    // The occupied port makes the node exit after the warning, before it creates anything.
    using occupied = Deno.listen({ hostname: "127.0.0.1", port: 0 });
    const countWarnings = async (advertised: string, extraFlags: Readonly<Record<string, string>>): Promise<number> => {
      const output = await serveUntilFailure(root, {
        "postgresql-listen": `127.0.0.1:${occupied.addr.port}`,
        "postgresql-advertise": `${advertised}:${occupied.addr.port}`,
        ...extraFlags,
      });
      assertMatch(output, /is already in use/);
      return [...output.matchAll(/code=replication_without_tls/g)].length;
    };

    const tlsFlags = Object.fromEntries(
      await Promise.all(["cert", "key", "ca"].map(async (name) => {
        const path = join(root, `${name}.pem`);
        // The node exits before it parses these files.
        await Deno.writeTextFile(path, "-----BEGIN TEST-----\n", { mode: 0o600 });
        return [`postgresql-tls-${name}`, path] as const;
      })),
    );

    assertEquals(await countWarnings("192.0.2.1", {}), 1);
    assertEquals(await countWarnings("127.0.0.1", {}), 0);
    assertEquals(await countWarnings("192.0.2.1", tlsFlags), 0);
  }));
