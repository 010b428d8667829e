// pgraft must point out a problem that affects only one node, because it would otherwise show only after a failover.
// The steps share a cluster of two nodes and run in order. Node 2 is the standby. It runs a private copy of the
// PostgreSQL installation, in the directory `other`, so that the test can remove files from that node alone.

import { assertMatch, assertNotMatch } from "@std/assert";
import { join } from "node:path";
import { joinTokensIn, openInitShell } from "../../kits/nodes/init_kit.ts";
import { until } from "../../kits/nodes/mod.ts";
import { makeInstallation } from "../../kits/postgres/installation.ts";
import { SETTINGS } from "../../wording/patterns/settings.ts";

const EXIT_FAILURE = 1;
const FILES_MISSING = /is missing extension files/;
const SLOW_POLLING = { timeoutMs: 120_000, longestPauseMs: 2000 };

Deno.test("a problem on only one node:", async (t) => {
  await using shell = await openInitShell();
  const [first, second] = [shell.machine("a"), shell.machine("b")];
  const ctl = (args: string, exitCode = 0): Promise<string> =>
    shell.run(`export PGRAFT_CONFIG=${first.config}\npgraft ctl ${args}`, exitCode);
  /** Ignores the exit code, by which a report also signals a problem. */
  const report = (args: string): Promise<string> => ctl(`${args} || true`);
  const untilReported = (args: string, pattern: RegExp): Promise<void> =>
    until(async () => assertMatch(await report(args), pattern), { what: args, ...SLOW_POLLING });
  const untilCleared = (args: string, pattern: RegExp): Promise<void> =>
    until(async () => assertNotMatch(await report(args), pattern), { what: `${args} no longer reports ${pattern}` });
  const queryNode2 = (sql: string): Promise<string> => ctl(`sql query -m 2 "${sql}"`);

  const [token] = joinTokensIn(await shell.run(`pgraft init ${first.flags} --raft-election-timeout 5s`));
  shell.serve(first);
  // Any query that is answered shows that the first node is up.
  await untilReported("sql query 'select 7'", /7/);
  const binDir = await makeInstallation(join(shell.root, "other"));
  await shell.run(`pgraft init --join ${token} ${second.flags} --postgresql-bin-dir ${binDir}`);
  shell.serve(second);
  await untilReported("status", / {2}streaming/);

  await t.step("no extension is reported while all files are there", async () => {
    // intagg has no library, which must not count as a missing one.
    for (const name of ["cube", "hstore", "intagg"]) await ctl(`database extension add ${name} -d app`);

    assertNotMatch(await report("health doctor"), FILES_MISSING);
  });

  // Node 2 loses the control file of cube, and the libraries of hstore and pg_trgm.
  await shell.run(
    "mkdir aside; find other -name cube.control -o -name hstore.so -o -name pg_trgm.so | xargs mv -t aside",
  );

  await t.step("an extension whose library a node lacks cannot be added", async () => {
    assertMatch(await ctl("database extension add pg_trgm", EXIT_FAILURE), /pg_trgm .* missing on node ?2/i);
  });

  await t.step("the list of extensions names the node that lacks a library", async () => {
    assertMatch(await ctl("database extension list -d app"), /hstore +\S+ +\S+ +node ?2/i);
  });

  await t.step("the installed extensions with missing files are reported", async () => {
    // pg_trgm is missing too, but is not installed.
    await untilReported("health doctor", /node2 is missing extension files for cube, hstore/);
    await untilReported("status", /node2 is missing extension files for cube, hstore/);
  });

  await t.step("dropping those extensions clears the report", async () => {
    for (const name of ["cube", "hstore"]) await ctl(`database extension drop ${name} -d app --yes`);

    await untilCleared("health doctor", FILES_MISSING);
  });

  // `config adopt` moves ALTER SYSTEM settings into the configuration that all nodes share.
  await t.step("config adopt suggests --discard for a setting that it cannot adopt", async () => {
    await queryNode2("alter system set pre_auth_delay = 1");

    assertMatch(await ctl("config adopt --yes", EXIT_FAILURE), /pre_auth_delay on node ?2.*--discard/i);
  });

  await t.step("an ALTER SYSTEM setting that pgraft overrides is reported", async () => {
    await queryNode2("alter system set fsync = off");

    await untilReported("status", /no effect on fsync/);
  });

  await t.step("config adopt --discard removes both settings", async () => {
    // They are pre_auth_delay and fsync, from the previous two steps.
    await ctl("config adopt --discard --yes");

    assertMatch(await ctl("config adopt"), SETTINGS.nothingToAdopt);
  });

  await t.step("an ALTER SYSTEM setting that prevents a start is blamed, not the shared configuration", async () => {
    // work_mem and geqo_effort are valid settings, one shared and one by ALTER SYSTEM. The next step reads them.
    await ctl("config set work_mem=11MB");
    // In one pair of quotes, the list names a single library, which does not exist.
    await queryNode2("alter system set shared_preload_libraries = 'pg_stat_statements,auto_explain'");
    await queryNode2("alter system set geqo_effort = 7");

    await ctl("restart 2 --yes");

    await untilReported("status", /node2 could not use a value set by ALTER SYSTEM[^]*shared_preload_libraries/);
    assertNotMatch(await report("status"), /rejected the configuration/);
  });

  await t.step("the valid settings of the previous step still apply", async () => {
    const values = await queryNode2("select current_setting('work_mem') || ' and ' || current_setting('geqo_effort')");

    assertMatch(values, /11MB and 7/);
  });

  await t.step("resetting the unusable setting clears the report", async () => {
    await queryNode2("alter system reset shared_preload_libraries");

    await untilCleared("status", /could not use/);
  });
});
