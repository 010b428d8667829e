import { assertMatch, assertNotMatch } from "@std/assert";
import { join } from "node:path";
import { joinTokensIn, openInitShell } from "../../kits/nodes/init_kit.ts";
import { until } from "../../kits/nodes/mod.ts";
import { makeInstallation } from "../../kits/postgres/installation.ts";
import { SETTINGS } from "../../wording/patterns/settings.ts";

const EXTENSION_FILES_MISSING = /node2 is missing extension files for cube, hstore/;
const FILES_MISSING = /is missing extension files/;

const WAIT_MS = 120_000;

Deno.test("what only one member has wrong:", async (t) => {
  await using shell = await openInitShell();
  const [one, two] = [shell.machine("a"), shell.machine("b")];
  const ctl = (words: string, code = 0): Promise<string> =>
    shell.run(`export PGRAFT_CONFIG=${one.config}\npgraft ctl ${words}`, code);
  const eventually = (words: string, pattern: RegExp): Promise<void> =>
    until(async () => assertMatch(await ctl(`${words} || true`), pattern), {
      what: words,
      timeoutMs: WAIT_MS,
      longestPauseMs: 2000,
    });
  const [token] = joinTokensIn(await shell.run(`pgraft init ${one.flags} --raft-election-timeout 5s`));
  shell.serve(one);
  await eventually("sql query 'select 7'", /7/);
  const binDir = await makeInstallation(join(shell.root, "other"));
  await shell.run(`pgraft init --join ${token} ${two.flags} --postgresql-bin-dir ${binDir}`);
  shell.serve(two);
  await eventually("status", / {2}streaming/);

  await t.step("the files of an extension, or only its library", async () => {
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
      what: "the finding ends",
    });
  });

  await t.step("a value of ALTER SYSTEM that can't be adopted, or that pgraft overrides", async () => {
    await ctl("sql query -m 2 'alter system set pre_auth_delay = 1'");
    assertMatch(await ctl("config adopt --yes", 1), /pre_auth_delay on node ?2.*--discard/i);
    await ctl("sql query -m 2 'alter system set fsync = off'");
    await eventually("status", /no effect on fsync/);
    await ctl("config adopt --discard --yes");
    assertMatch(await ctl("config adopt"), SETTINGS.nothingToAdopt);
  });

  await t.step("a value of ALTER SYSTEM with which the server does not start", async () => {
    await ctl("config set work_mem=11MB");
    await ctl(`sql query -m 2 "alter system set shared_preload_libraries = 'pg_stat_statements,auto_explain'"`);
    await ctl("sql query -m 2 'alter system set geqo_effort = 7'");
    await ctl("restart 2 --yes");
    await eventually("status", /node2 could not use a value set by ALTER SYSTEM[^]*shared_preload_libraries/);
    assertNotMatch(await ctl("status || true"), /rejected the configuration/);
    const values = await ctl(`sql query -m 2 "select current_setting('work_mem') || current_setting('geqo_effort')"`);
    assertMatch(values, /11MB7/);
    await ctl("sql query -m 2 'alter system reset shared_preload_libraries'");
    await until(async () => assertNotMatch(await ctl("status || true"), /could not use/), {
      what: "the finding ends",
    });
  });
});
