/**
 * Tests `initialize()` with the "first content" that a user can request: a role, a database and a setup script. It
 * builds the database in a staging directory, which becomes the data directory only if everything has succeeded.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import postgres from "postgres";
import { pathExists, pidsIn } from "../../base/mod.ts";
import {
  allProcessTitles,
  LIMIT_MS,
  PASSWORD,
  STANDALONE,
  type TestInstance,
  waitUntil,
  withInstances,
} from "../kits/pg/instance/instance_kit.ts";
import { InstanceError } from "../../pg/instance/host/errors.ts";
import { type BootstrapContent, NO_CONTENT } from "../../pg/instance/initial_content.ts";
import { titleOf } from "../../pg/instance/host/processes.ts";

/** The end of the user's password. Unlike the rest, it looks the same however it is escaped. */
const PASSWORD_END = "et-9f3";
const USER_PASSWORD = `app's \\ ${PASSWORD_END}`;
/** These names need quoting. */
const USER = 'the "app"';
const DATABASE = "shop's";

/** Calls `initialize()` with only this content. */
function initialize({ instance }: TestInstance, content: Partial<BootstrapContent>): Promise<unknown> {
  return instance.bootstrap.initialize({ firstContent: { ...NO_CONTENT, ...content } });
}

function stagingDirOf({ dataDir }: TestInstance): string {
  return `${dataDir}.pgraft-new`;
}

/** Starts an initialized server as a primary that accepts clients. */
async function startForClients({ instance }: TestInstance): Promise<void> {
  await instance.files.render({ ...STANDALONE, hba: "open" });
  await instance.start();
  await instance.promote({ timeoutMs: LIMIT_MS });
}

/** Runs a query in the requested database, over TCP with a password. */
async function queryAs(server: TestInstance, login: { user: string; pass: string }, text: string): Promise<unknown[]> {
  const { host, port } = server.options.listen;
  const sql = postgres({ host, port, database: DATABASE, ...login, max: 1, onnotice: () => {} });
  try {
    return [...await sql.unsafe(text)];
  } finally {
    await sql.end({ timeout: 0 });
  }
}

// The first steps look at the stopped database, and the others at the running server.
Deno.test("a database with first content", (t) =>
  withInstances(async (kit) => {
    const server = await kit.make("a", {
      hbaRules: [{ name: "all", rule: "host all all 127.0.0.1/32 scram-sha-256" }],
      parameters: new Map([
        // If these applied during the setup, it would create the file "archived", and log the passwords.
        ["archive_mode", "on"],
        ["archive_command", `touch ${kit.root}/archived; true`],
        ["log_statement", "all"],
      ]),
    });
    const asSuperuser = (text: string) => queryAs(server, { user: "postgres", pass: PASSWORD }, text);
    const asUser = (text: string) => queryAs(server, { user: USER, pass: USER_PASSWORD }, text);

    await initialize(server, {
      locale: "C",
      initdbOptions: ["--wal-segsize=4"],
      superuserPassword: PASSWORD,
      user: { name: USER, password: USER_PASSWORD },
      database: DATABASE,
      sql: {
        path: "/setup.sql",
        // The last statement has a blank line and a semicolon inside, at which it must not be split.
        text: "create table goods (id int);\ninsert into goods values (7);\ndo $$ begin\n\nperform 1; end $$;",
      },
    });
    const state = await server.instance.data.inspect();
    assert(state.kind === "present");

    await t.step("is shut down cleanly", () => assertEquals(state.controlState, "shut down"));
    await t.step("has the requested WAL segment size", () => assertEquals(state.segmentBytes, 4 * 1024 * 1024));
    // Nothing above asks for checksums or wal_log_hints. pgraft turns both on for the sake of pg_rewind.
    await t.step("has data checksums", () => assertEquals(state.hasChecksums, true));

    await t.step("was set up without archiving", async () => {
      assertEquals(await pathExists(`${kit.root}/archived`), false);
    });

    await t.step("was set up without a server log, which would contain the passwords", async () => {
      assertEquals(await pathExists(`${server.options.runDir}/server.log`), false);
    });

    await startForClients(server);

    await t.step("has the rows of the setup script", async () => {
      assertEquals(await asSuperuser("select id from goods"), [{ id: 7 }]);
    });

    await t.step("belongs to the user, with the requested locale and in UTF-8", async () => {
      const rows = await asUser(`
        select pg_get_userbyid(datdba) as owner, datcollate as locale, pg_encoding_to_char(encoding) as encoding
        from pg_database where datname = current_database()`);

      assertEquals(rows, [{ owner: USER, locale: "C", encoding: "UTF8" }]);
    });

    await t.step("does not make the user a superuser", async () => {
      assertEquals(await asUser("select rolsuper from pg_roles where rolname = current_user"), [{ rolsuper: false }]);
    });

    await t.step("runs with wal_log_hints", async () => {
      assertEquals(await asUser("show wal_log_hints"), [{ wal_log_hints: "on" }]);
    });
  }));

/** Initializes with a user and a failing script at /setup.sql. Returns the error's message, which has no password. */
async function failWithScript(server: TestInstance, text: string): Promise<string> {
  const content = { user: { name: "app", password: USER_PASSWORD }, sql: { path: "/setup.sql", text } };
  const error = await assertRejects(() => initialize(server, content), InstanceError);
  assert(!error.message.includes(PASSWORD_END), "The error reveals the password");
  return error.message;
}

function assertNoServerInStaging(server: TestInstance): void {
  assertEquals(pidsIn(stagingDirOf(server)), []);
  assertEquals(allProcessTitles().includes(stagingDirOf(server)), false);
}

async function assertNothingIsLeft(server: TestInstance): Promise<void> {
  assertNoServerInStaging(server);
  assertEquals(await server.instance.data.inspect(), { kind: "empty" });
  assertEquals(await pathExists(stagingDirOf(server)), false);
}

Deno.test("initialize() fails cleanly on an error in the setup script, and names its line", () =>
  withInstances(async (kit) => {
    const server = await kit.make("a");

    const message = await failWithScript(server, "create table a (id int);\nselect * from nowhere;");

    assertMatch(message, /"\/setup.sql" failed: .*"nowhere" does not exist \(line 2\)\. Fix the script/);
    await assertNothingIsLeft(server);
  }));

Deno.test("initialize() fails cleanly on COPY FROM STDIN in the setup script", () =>
  withInstances(async (kit) => {
    const server = await kit.make("a");

    const message = await failWithScript(server, "copy pg_class from stdin");

    assertMatch(message, /"\/setup.sql" failed: COPY FROM STDIN is not supported/);
    await assertNothingIsLeft(server);
  }));

Deno.test("initialize() refuses a first user with the superuser's name", () =>
  withInstances(async (kit) => {
    const server = await kit.make("a");

    const error = await assertRejects(
      () => initialize(server, { user: { name: "postgres", password: null } }),
      InstanceError,
    );

    assertMatch(error.message, /first_user "postgres" failed: .*exists/);
  }));

Deno.test("initialize() can be retried after a failed setup script", () =>
  withInstances(async (kit) => {
    const server = await kit.make("a");
    await failWithScript(server, "select * from nowhere");

    await initialize(server, { user: { name: "app", password: USER_PASSWORD } });

    assertEquals((await server.instance.data.inspect()).kind, "present");
  }));

Deno.test("initialize() stops a server that a killed node left in the staging directory", () =>
  withInstances(async (kit) => {
    // An initialization that hangs in its script stands in for the killed node. Like that, it must clean nothing up.
    const killed = await kit.make("a");
    const hanging = initialize(killed, { sql: { path: "/slow.sql", text: "select pg_sleep(3600)" } }).catch(() => {});
    kit.defer(() => hanging);
    await waitUntil(
      "the script runs",
      () => pidsIn(stagingDirOf(killed)).some((pid) => titleOf(pid).includes("SELECT")),
    );
    killed.instance.data.clearStaging = () => Promise.resolve();
    const restarted = await kit.make("a");

    await restarted.instance.bootstrap.initialize();

    // The script would sleep for an hour, so this returns only if its server was stopped.
    await hanging;
    assertNoServerInStaging(restarted);
  }));
