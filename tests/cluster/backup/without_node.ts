/**
 * Runs `pgraft` and PostgreSQL's own programs as on a machine that has the backup repository and its key, but no node.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { dirname, join } from "node:path";
import { nodeAccount } from "../../../cli/lab/cluster.ts";
import { bundleProgram } from "../../../deploy/packaging/bundle.ts";
import { saveDocOutput } from "../../kits/doc_output.ts";
import { chownToNodeUser } from "../../kits/nodes/mod.ts";
import { BACKUP_WAIT_MS, type TestRepository } from "../../kits/postgres/backup_kit.ts";
import { findProgram } from "../../kits/programs.ts";

/**
 * Runs a shell script as the nodes' OS user in `repository.root`, asserts its exit code, and returns its output. `psql`
 * connects to a server whose socket is in that directory. Call {@linkcode installProgram} first.
 */
export async function runWithoutNode(repository: TestRepository, script: string, code = 0): Promise<string> {
  const account = nodeAccount();
  const ended = await new Deno.Command("sh", {
    args: ["-ec", `exec 2>&1\n${script}`],
    cwd: repository.root,
    clearEnv: true,
    env: {
      PATH: `${repository.root}/bin:${dirname(findProgram("pg_verifybackup"))}:/usr/bin:/bin`,
      PGHOST: repository.root,
      PGUSER: "postgres",
      HOME: repository.root,
      PGRAFT_BACKUP_REPOSITORY: repository.path,
      PGRAFT_BACKUP_KEY_FILE: repository.keyFile,
    },
    ...account && { uid: account.uid, gid: account.gid },
    signal: AbortSignal.timeout(BACKUP_WAIT_MS),
  }).output();
  const text = new TextDecoder().decode(ended.stdout);
  await saveDocOutput([script], ended.code, text);
  assertEquals(ended.code, code, text);
  return text;
}

/** Puts a bundled `pgraft` on the scripts' PATH, because their user may not be able to read the sources. */
export async function installProgram({ root }: TestRepository): Promise<void> {
  const bin = join(root, "bin");
  await bundleProgram(bin);
  await Deno.copyFile(Deno.execPath(), join(bin, "deno"));
  await Deno.writeTextFile(join(bin, "pgraft"), `#!/bin/sh\nexec deno run -A --no-config ${bin}/pgraft.js "$@"\n`, {
    mode: 0o755,
  });
  await chownToNodeUser(root);
}
