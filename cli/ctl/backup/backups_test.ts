import { assertEquals } from "@std/assert";
import { BACKUPS_RESPONSE } from "../../../server/backup/schemas.ts";
import { ctl, fakeRoutes } from "../../../tests/kits/cli/ctl_kit.ts";
import { sampleOf } from "../../../tests/kits/server/api/sample_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";

const assertWording = wordingOf(import.meta.url);

Deno.test("only the first line of backup list says whether the backups can be restored", async (t) => {
  const text = "Backups may not be restorable: a test restore has failed";
  const backups = sampleOf(BACKUPS_RESPONSE, { health: { text }, archive: { restorable_from_ms: 1000 } });
  const { out } = await ctl(["backup", "list"], fakeRoutes({ "GET /v1/backups": backups, "GET /v1/nodes": {} }));

  assertEquals(out.split("\n").filter((line) => /restorable|be restored/.test(line)), [text]);
  await assertWording(t, out);
});

Deno.test("backup list names the kept backups of other archives", async (t) => {
  const kept = [{ id: "1", name: "end-of-year" }, { id: "2", name: null }];
  const old = { id: "a", origin: "started on host db1", is_newer: false, kept_backups: kept };
  const backups = { ...sampleOf(BACKUPS_RESPONSE, {}), other_archives: [old] };
  const { out } = await ctl(["backup", "list"], fakeRoutes({ "GET /v1/backups": backups, "GET /v1/nodes": {} }));

  await assertWording(t, out);
});
