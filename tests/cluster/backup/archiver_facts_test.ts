/**
 * Tests how pgraft notices an archive_command that does not exist. PostgreSQL's archiver then exits without counting a
 * failure, so only the age of the waiting WAL shows it. The steps share one server, and run in order.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { join } from "node:path";
import type { Instance } from "../../../pg/instance/mod.ts";
import { queryServer } from "../../../server/health/measure/server_facts.ts";
import { withInspectQuery } from "../../../server/postgres/inspect.ts";
import { LIMIT_MS, PROGRAMS, STANDALONE, waitUntil, withInstances } from "../../kits/pg/instance/instance_kit.ts";
import { orderedSteps } from "../../kits/steps.ts";

/** Far more than the two minutes that a segment may wait before archiving counts as failing. */
const HOUR_MS = 3_600_000;

function isArchiveFailing(instance: Instance): Promise<boolean> {
  return withInspectQuery(instance, { timeoutMs: LIMIT_MS }, async (query) => {
    const facts = await queryServer(query, PROGRAMS.major);
    return facts.isArchiveFailing;
  });
}

/** Creates a database, and starts it as a primary without standbys. pgraft starts every server as a standby first. */
async function startPrimary(instance: Instance): Promise<void> {
  await instance.bootstrap.initialize({});
  await instance.files.render(STANDALONE);
  await instance.start();
  await instance.promote({ timeoutMs: LIMIT_MS });
}

/** Completes a WAL segment, and returns the file that marks it as ready for the archiver. */
async function finishSegment(instance: Instance): Promise<string> {
  await instance.query("create table public.archived ()");
  const [row] = await instance.query<{ name: string }>("select pg_walfile_name(pg_switch_wal()) as name");
  return instance.data.file(`pg_wal/archive_status/${row?.name}.ready`);
}

Deno.test("an archive_command that is not found", (t) =>
  withInstances(async (kit) => {
    const step = orderedSteps(t);
    // This file does not exist until the last step.
    const command = join(kit.root, "push");
    const { instance } = await kit.make("a", {
      parameters: new Map([["archive_mode", "on"], ["archive_command", command]]),
    });
    await startPrimary(instance);
    const readyFile = await finishSegment(instance);

    await step("does not count as failing while the segment is new", async () => {
      assertEquals(await isArchiveFailing(instance), false);
    });

    await step(
      "counts as failing once the segment has waited long, though pg_stat_archiver shows nothing",
      async () => {
        const anHourAgo = new Date(Date.now() - HOUR_MS);

        await Deno.utime(readyFile, anHourAgo, anHourAgo);

        const archiverStats = await instance.query("select failed_count::int from pg_stat_archiver");
        assertEquals([...archiverStats], [{ failed_count: 0 }]);
        assertEquals(await isArchiveFailing(instance), true);
      },
    );

    await step("stops counting as failing once it is installed", async () => {
      await Deno.symlink("/bin/true", command);

      await waitUntil("archiving works", async () => !await isArchiveFailing(instance));
    });
  }));
