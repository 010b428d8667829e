/**
 * Nodes of different versions must compute the same state from the same Raft log. A "feature level" numbers each change
 * of that computation. For each level, the repository has "golden" files that a build of that level wrote, and the
 * hashes of what it computed from them. These tests compare this build's results with those hashes.
 * `withFiles()` writes recorded files into a temporary directory, and calls a function with its path.
 *
 * @module
 */
import { assertEquals, assertGreater, assertRejects } from "@std/assert";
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

/** The node whose Raft directory was recorded. */
const GOLDEN_NODE_ID = 1;
/** The upper bound is exclusive. */
const ALL_LEVELS = numbersBetween(1, NEWEST_LEVEL.level + 1);

for (const level of ALL_LEVELS) {
  Deno.test(`replaying the logs of feature level ${level} gives the recorded results`, async () => {
    const { files, hashes } = await readGolden(level);

    const logHashes = files.logs.map(hashOfLog);

    assertEquals(logHashes, hashes.logs, ADVICE);
  });

  Deno.test(`loading a Raft directory of feature level ${level} gives the recorded state`, async () => {
    const { files, hashes } = await readGolden(level);

    const hash = await withFiles(files.raft, (path) => hashOfRaftDirectory(path, GOLDEN_NODE_ID, GOLDEN_CLUSTER));

    assertEquals(hash, hashes.raft, ADVICE);
  });

  Deno.test(`restoring a backup repository of feature level ${level} gives the recorded files`, async () => {
    // `target` is the backup repository, and hashOfTarget() hashes what a restore from it produces.
    const { files, hashes } = await readGolden(level);

    const hash = await withFiles(files.target, hashOfTarget);

    assertEquals(hash, hashes.target);
  });
}

Deno.test("the newest golden logs have commands for every part of the replicated state", async () => {
  const { files } = await readGolden(NEWEST_LEVEL.level);
  const recordedPartIds = new Set(files.logs.flat().map((command) => decodePartOperation(toBytes(command)).part));

  const missingParts = STATE_PARTS.filter(({ id }) => !recordedPartIds.has(id)).map(({ name }) => name);

  assertEquals(missingParts, []);
});

Deno.test("a restore from a backup repository of a newer format names the required version", async () => {
  const { files } = await readGolden(1);
  // This file declares the repository's format. This build does not know format 3.
  const text = JSON.stringify({ format: 3, since: "0.7.0" });
  const newerRepository = { ...files.target, "pgraft-target.json": { text, size: text.length } };

  await assertRejects(() => withFiles(newerRepository, hashOfTarget), Error, "require pgraft 0.7.0 or later");
});

Deno.test("the patches that simulate the next release still apply to the source", async () => {
  // This throws if a patch no longer applies.
  const patchedFiles = await nextBuildFiles(REPOSITORY_ROOT);

  assertGreater(patchedFiles.size, 0);
});
