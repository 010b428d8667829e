/**
 * Nodes of different versions must compute the same state from the same log. So each feature level has recorded
 * ("golden") files, and these tests compare this build's results with the recorded hashes.
 *
 * @module
 */
import { assert, assertEquals, assertRejects } from "@std/assert";
import { numbersBetween } from "../../base/mod.ts";
import { STATE_PARTS } from "../../server/node.ts";
import { decodePartOperation } from "../../server/platform/state/envelope.ts";
import { NEWEST_LEVEL } from "../../server/platform/state/level.ts";
import { REPOSITORY_ROOT } from "../kits/repository.ts";
import {
  GOLDEN_CLUSTER,
  hashOfLog,
  hashOfRaftDirectory,
  hashOfTarget,
  readGolden,
  toBytes,
  withFiles,
} from "./golden.ts";
import { nextBuildFiles } from "./next_build.ts";

const ADVICE = "Other builds would compute another state. Make the change depend on a new feature level " +
  "(docs/reference/compatibility.md). Only a level that is not released may be recorded again, by deno task fixtures";

for (const level of numbersBetween(1, NEWEST_LEVEL.level + 1)) {
  Deno.test(`this build reproduces what feature level ${level} has recorded`, async (t) => {
    const { files, hashes } = await readGolden(level);
    await t.step("the results and states of its logs", () => {
      assertEquals(files.logs.map(hashOfLog), hashes.logs, ADVICE);
    });
    await t.step("the state in a node's snapshot and log", async () => {
      const hash = await withFiles(files.raft, (directory) => hashOfRaftDirectory(directory, 1, GOLDEN_CLUSTER));
      assertEquals(hash, hashes.raft, ADVICE);
    });
    await t.step("the restore from its archive", async () => {
      assertEquals(await withFiles(files.target, hashOfTarget), hashes.target);
    });
  });
}

Deno.test("the newest golden logs have commands for every part of the state", async () => {
  const { files } = await readGolden(NEWEST_LEVEL.level);
  const ids = new Set(files.logs.flat().map((text) => decodePartOperation(toBytes(text)).part));

  assertEquals(STATE_PARTS.filter(({ id }) => !ids.has(id)).map(({ name }) => name), []);
});

Deno.test("a restore from a backup repository of a newer format names the required version", async () => {
  const { files } = await readGolden(1);
  const text = JSON.stringify({ format: 3, since: "0.7.0" });
  const newer = { ...files.target, "pgraft-target.json": { text, size: text.length } };

  await assertRejects(() => withFiles(newer, hashOfTarget), Error, "require pgraft 0.7.0 or later");
});

Deno.test("the patches that simulate the next release still apply", async () => {
  assert((await nextBuildFiles(REPOSITORY_ROOT)).size > 0);
});
