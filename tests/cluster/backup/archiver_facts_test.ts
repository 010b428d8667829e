import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { queryServer } from "../../../server/health/measure/server_facts.ts";
import { withInspectQuery } from "../../../server/postgres/inspect.ts";
import { LIMIT_MS, PROGRAMS, STANDALONE, waitUntil, withInstances } from "../../kits/pg/instance/instance_kit.ts";

const HOUR_MS = 3_600_000;

Deno.test("an archive_command that is not found counts as failing, though pg_stat_archiver shows no failure", () =>
  withInstances(async (kit) => {
    const command = join(kit.root, "push");
    const { instance } = await kit.make("a", {
      parameters: new Map([["archive_mode", "on"], ["archive_command", command]]),
    });
    await instance.bootstrap.initialize({});
    await instance.files.render(STANDALONE);
    await instance.start();
    await instance.promote({ timeoutMs: LIMIT_MS });

    const isFailing = (): Promise<boolean> =>
      withInspectQuery(
        instance,
        { timeoutMs: LIMIT_MS },
        async (query) => (await queryServer(query, PROGRAMS.major)).isArchiveFailing,
      );

    // Complete a segment. It has not waited long enough yet to count as a failure.
    await instance.query("create table public.archived ()");
    const [row] = await instance.query<{ name: string }>("select pg_walfile_name(pg_switch_wal()) as name");
    const readyFile = instance.data.file(`pg_wal/archive_status/${row?.name}.ready`);
    assertEquals(await isFailing(), false);

    const longAgo = new Date(Date.now() - HOUR_MS);
    await Deno.utime(readyFile, longAgo, longAgo);
    assertEquals([...await instance.query("select failed_count::int from pg_stat_archiver")], [{ failed_count: 0 }]);
    assertEquals(await isFailing(), true);

    // Installing the command ends the failure.
    await Deno.symlink("/bin/true", command);
    await waitUntil("archiving works", async () => !await isFailing());
  }));
