// `ctl backup list`, against a fake node. An archive is one cluster's backups and WAL in the backup repository, and a
// kept backup is exempt from expiry. `sampleOf()` fills the fields that a test omits with empty values.

import { assertEquals, assertStringIncludes } from "@std/assert";
import { BACKUPS_RESPONSE } from "../../../server/backup/schemas.ts";
import { ctl, fakeRoutes } from "../../../tests/kits/cli/ctl_kit.ts";
import { sampleOf } from "../../../tests/kits/server/api/sample_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";

/** Compares a text with the snapshot of its exact wording, in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

/** Returns what `backup list` prints for this response of the API. */
async function listBackups(backups: object): Promise<string> {
  const { out } = await ctl(["backup", "list"], fakeRoutes({ "GET /v1/backups": backups, "GET /v1/nodes": {} }));
  return out;
}

Deno.test("backup list does not contradict its warning that the backups may not be restorable", async (t) => {
  const warning = "Backups may not be restorable: a test restore has failed";
  // The archive has a recovery window, which the output must not present as restorable.
  const backups = sampleOf(BACKUPS_RESPONSE, { health: { text: warning }, archive: { restorable_from_ms: 1000 } });

  const out = await listBackups(backups);

  const linesAboutRestoring = out.split("\n").filter((line) => /restorable|be restored/.test(line));
  assertEquals(linesAboutRestoring, [warning]);
  await assertWording(t, out);
});

Deno.test("backup list shows the kept backups of other archives by name, or else by ID", async (t) => {
  const otherArchive = {
    id: "a",
    origin: "started on host db1",
    is_newer: false,
    kept_backups: [{ id: "1", name: "end-of-year" }, { id: "2", name: null }],
  };

  const out = await listBackups({ ...sampleOf(BACKUPS_RESPONSE, {}), other_archives: [otherArchive] });

  assertStringIncludes(out, "the kept backup end-of-year");
  assertStringIncludes(out, "the kept backup 2");
  await assertWording(t, out);
});
