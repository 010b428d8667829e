// Node 2 runs a private copy of the PostgreSQL installation, so the test can remove files from that node alone.

import { assertMatch, assertNotMatch } from "@std/assert";
import { join } from "node:path";
import { joinTokensIn, openInitShell } from "../../kits/nodes/init_kit.ts";
import { until } from "../../kits/nodes/mod.ts";
import { makeInstallation } from "../../kits/postgres/installation.ts";
import { SETTINGS } from "../../wording/patterns/settings.ts";

const EXTENSION_FILES_MISSING = /node2 is missing extension files for cube, hstore/;
const FILES_MISSING = /is missing extension files/;

const WAIT_MS = 120_000;

Deno.test("pgraft reports a problem that affects only one node:", async (t) => {
  await using shell = await openInitShell();
  const [first, second] = [shell.machine("a"), shell.machine("b")];
  const ctl = (args: string, code = 0): Promise<string> =>
    shell.run(`export PGRAFT_CONFIG=${first.config}\npgraft ctl ${args}`, code);
  const eventually = (args: string, pattern: RegExp): Promise<void> =>
    until(async () => assertMatch(await ctl(`${args} || true`), pattern), {
      what: args,
      timeoutMs: WAIT_MS,
      longestPauseMs: 2000,
    });

  const [token] = joinTokensIn(await shell.run(`pgraft init ${first.flags} --raft-election-timeout 5s`));
  shell.serve(first);
  await eventually("sql query 'select 7'", /7/);

  const binDir = await makeInstallation(join(shell.root, "other"));

  await shell.run(`pgraft init --join ${token} ${second.flags} --postgresql-bin-dir ${binDir}`);
  shell.serve(second);
  await eventually("status", / {2}streaming/);

  await t.step("a missing control file or library of an extension", async () => {
    for (const name of ["cube", "hstore", "intagg"]) await ctl(`database extension add ${name} -d app`);
    assertNotMatch(await ctl("health doctor || true"), FILES_MISSING);

    await shell.run(
      "mkdir aside; find other -name cube.control -o -name hstore.so -o -name pg_trgm.so | xargs mv -t aside",
    );
    assertMatch(await ctl("database extension add pg_trgm", 1), /pg_trgm .* missing on node ?2/i);
    assertMatch(await ctl("database extension list -d app"), /hstore +\S+ +\S+ +node ?2/i);
    await eventually("health doctor", EXTENSION_FILES_MISSING);
    await eventually("status", EXTENSION_FILES_MISSING);

    for (const name of ["cube", "hstore"]) await ctl(`database extension drop ${name} -d app --yes`);
    await until(async () => assertNotMatch(await ctl("health doctor || true"), FILES_MISSING), {
      what: "the finding is cleared",
    });
  });

  await t.step("an ALTER SYSTEM setting that cannot be adopted, or that pgraft overrides", async () => {
    await ctl("sql query -m 2 'alter system set pre_auth_delay = 1'");
    assertMatch(await ctl("config adopt --yes", 1), /pre_auth_delay on node ?2.*--discard/i);

    await ctl("sql query -m 2 'alter system set fsync = off'");
    await eventually("status", /no effect on fsync/);
    await ctl("config adopt --discard --yes");
    assertMatch(await ctl("config adopt"), SETTINGS.nothingToAdopt);
  });

  await t.step("an ALTER SYSTEM setting that prevents PostgreSQL from starting", async () => {
    await ctl("config set work_mem=11MB");

    // In one pair of quotes, the list names a single library, which does not exist.
    await ctl(`sql query -m 2 "alter system set shared_preload_libraries = 'pg_stat_statements,auto_explain'"`);
    await ctl("sql query -m 2 'alter system set geqo_effort = 7'");
    await ctl("restart 2 --yes");

    await eventually("status", /node2 could not use a value set by ALTER SYSTEM[^]*shared_preload_libraries/);
    assertNotMatch(await ctl("status || true"), /rejected the configuration/);

    // The valid settings, from the cluster and from ALTER SYSTEM, still apply.
    const values = await ctl(`sql query -m 2 "select current_setting('work_mem') || current_setting('geqo_effort')"`);
    assertMatch(values, /11MB7/);

    await ctl("sql query -m 2 'alter system reset shared_preload_libraries'");
    await until(async () => assertNotMatch(await ctl("status || true"), /could not use/), {
      what: "the finding is cleared",
    });
  });
});
