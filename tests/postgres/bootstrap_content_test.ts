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
import { NO_CONTENT } from "../../pg/instance/initial_content.ts";
import { titleOf } from "../../pg/instance/host/processes.ts";

const USER_PASSWORD = "app's \\ et-9f3";

/** Runs a query over TCP with a password, and returns the first column. */
async function queryAs(
  server: TestInstance,
  login: { user: string; database: string; pass: string },
  text: string,
): Promise<unknown[]> {
  const { host, port } = server.options.listen;
  const sql = postgres({ host, port, ...login, max: 1, onnotice: () => {} });
  try {
    return (await sql.unsafe(text)).map((row) => Object.values(row)[0]);
  } finally {
    await sql.end({ timeout: 0 });
  }
}

Deno.test("a new database has the requested user, database and SQL before any client connects", () =>
  withInstances(async (kit) => {
    const server = await kit.make("a", {
      hbaRules: [{ name: "all", rule: "host all all 127.0.0.1/32 scram-sha-256" }],
      parameters: new Map([["archive_mode", "on"], ["archive_command", `touch ${kit.root}/archived; true`], [
        "log_statement",
        "all",
      ]]),
    });

    await server.instance.bootstrap.initialize({
      firstContent: {
        ...NO_CONTENT,
        locale: "C",
        initdbOptions: ["--wal-segsize=4"],
        superuserPassword: PASSWORD,
        user: { name: 'the "app"', password: USER_PASSWORD },
        database: "shop's",
        sql: {
          path: "/setup.sql",
          text: "create table goods (id int);\ninsert into goods values (7);\n" + "do $$ begin\n\nperform 1; end $$;",
        },
      },
    });

    // The setup ran without archiving and without a server log, which would contain the passwords.
    const state = await server.instance.data.inspect();
    assert(state.kind === "present");
    assertEquals([state.controlState, state.segmentBytes, state.hasChecksums], ["shut down", 4 * 1024 * 1024, true]);
    assertEquals(await pathExists(`${kit.root}/archived`), false);
    assertEquals(await pathExists(`${kit.root}/a.run/server.log`), false);

    // Both the superuser and the new user can log in.
    await server.instance.files.render({ ...STANDALONE, hba: "open" });
    await server.instance.start();
    await server.instance.promote({ timeoutMs: LIMIT_MS });
    const database = "shop's";
    assertEquals(await queryAs(server, { user: "postgres", database, pass: PASSWORD }, "select id from goods"), [7]);
    const facts = await queryAs(
      server,
      { user: 'the "app"', database, pass: USER_PASSWORD },
      `select pg_get_userbyid(datdba) || ' ' || datcollate || ' ' ||
         pg_encoding_to_char(encoding) || ' ' || current_setting('wal_log_hints') || ' ' ||
         (select rolsuper from pg_roles where rolname = current_user)
         from pg_database where datname = current_database()`,
    );
    assertEquals(facts, ['the "app" C UTF8 on false']);
  }));

Deno.test(
  "a failed setup script leaves nothing behind, names its error, and can be retried",
  () =>
    withInstances(async (kit) => {
      const server = await kit.make("a");
      const content = { ...NO_CONTENT, user: { name: "app", password: USER_PASSWORD } };
      const processTitles: string[] = [];
      const failingScripts = [
        {
          text: "create table a (id int);\nselect * from nowhere;",
          expected: /"\/setup.sql" failed: .*"nowhere" does not exist \(line 2\)\. Fix the script/,
        },
        { text: "copy pg_class from stdin", expected: /"\/setup.sql" failed: COPY FROM STDIN is not supported/ },
      ];

      for (const { text, expected } of failingScripts) {
        const error = await assertRejects(
          () =>
            server.instance.bootstrap.initialize({ firstContent: { ...content, sql: { path: "/setup.sql", text } } }),
          InstanceError,
        );
        assertMatch(error.message, expected);
        // This is the end of the user's password.
        assert(!error.message.includes("et-9f3"));
        processTitles.push(allProcessTitles());
        assertEquals(await server.instance.data.inspect(), { kind: "empty" });
        assertEquals(await pathExists(`${server.dataDir}.pgraft-new`), false);
        assertEquals(pidsIn(`${server.dataDir}.pgraft-new`), []);
      }
      const staging = `${server.dataDir}.pgraft-new`;
      assert(processTitles.every((titles) => !titles.includes(staging)));

      // A first user with the superuser's name fails too.
      const nameTaken = await assertRejects(
        () =>
          server.instance.bootstrap.initialize({
            firstContent: { ...content, user: { name: "postgres", password: null } },
          }),
        InstanceError,
      );
      assertMatch(nameTaken.message, /first_user "postgres" failed: .*exists/);

      await server.instance.bootstrap.initialize({ firstContent: content });
      assertEquals((await server.instance.data.inspect()).kind, "present");
    }),
);

Deno.test(
  "initialize() stops a server that a killed node left in the staging directory",
  () =>
    withInstances(async (kit) => {
      const server = await kit.make("a");
      const slowBootstrap = server.instance.bootstrap.initialize({
        firstContent: { ...NO_CONTENT, sql: { path: "/slow.sql", text: "select pg_sleep(3600)" } },
      }).catch(() => {});
      const staging = `${server.dataDir}.pgraft-new`;
      await waitUntil("the SQL runs", () => pidsIn(staging).some((pid) => titleOf(pid).includes("SELECT")));
      const leftoverPids = pidsIn(staging);
      assert(leftoverPids.length > 0);
      kit.defer(() => slowBootstrap);
      // A killed node cleans nothing up. Here that would race with its successor.
      server.instance.data.clearStaging = () => Promise.resolve();

      const successor = await kit.make("a");
      await successor.instance.bootstrap.initialize();
      await slowBootstrap;

      assertEquals(pidsIn(staging), []);
      assertEquals(allProcessTitles().includes(staging), false);
    }),
);
