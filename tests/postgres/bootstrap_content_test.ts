import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import postgres from "postgres";
import { pathExists, pidsIn } from "../../base/mod.ts";
import {
  allProcessTitles,
  LIMIT_MS,
  PASSWORD,
  STANDALONE,
  type TestInstance,
  untilInstance,
  withKit,
} from "../kits/pg/instance/instance_kit.ts";
import { InstanceError } from "../../pg/instance/host/errors.ts";
import { NO_CONTENT } from "../../pg/instance/initial_content.ts";
import { titleOf } from "../../pg/instance/host/processes.ts";

const USER_PASSWORD = "app's \\ et-9f3";

/** What a client reads over TCP, with a password. */
async function readAs(
  made: TestInstance,
  who: { user: string; database: string; pass: string },
  text: string,
): Promise<unknown[]> {
  const { host, port } = made.options.listen;
  const sql = postgres({ host, port, ...who, max: 1, onnotice: () => {} });
  try {
    return (await sql.unsafe(text)).map((row) => Object.values(row)[0]);
  } finally {
    await sql.end({ timeout: 0 });
  }
}

Deno.test("a new database has the requested user, database and SQL before any client connects", () =>
  withKit(async (kit) => {
    const made = await kit.make("a", {
      hbaRules: [{ name: "all", rule: "host all all 127.0.0.1/32 scram-sha-256" }],
      parameters: new Map([["archive_mode", "on"], ["archive_command", `touch ${kit.root}/archived; true`], [
        "log_statement",
        "all",
      ]]),
    });
    await made.instance.bootstrap.initialize({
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
    const state = await made.instance.data.inspect();
    assert(state.kind === "present");
    assertEquals([state.controlState, state.segmentBytes, state.hasChecksums], ["shut down", 4 * 1024 * 1024, true]);
    assertEquals(await pathExists(`${kit.root}/archived`), false);
    assertEquals(await pathExists(`${kit.root}/a.run/server.log`), false);
    await made.instance.files.render({ ...STANDALONE, hba: "open" });
    await made.instance.start();
    await made.instance.promote({ timeoutMs: LIMIT_MS });
    const database = "shop's";
    assertEquals(await readAs(made, { user: "postgres", database, pass: PASSWORD }, "select id from goods"), [7]);
    const facts = await readAs(
      made,
      { user: 'the "app"', database, pass: USER_PASSWORD },
      `select pg_get_userbyid(datdba) || ' ' || datcollate || ' ' ||
         pg_encoding_to_char(encoding) || ' ' || current_setting('wal_log_hints') || ' ' ||
         (select rolsuper from pg_roles where rolname = current_user)
         from pg_database where datname = current_database()`,
    );
    assertEquals(facts, ['the "app" C UTF8 on false']);
  }));

Deno.test(
  "SQL that fails leaves nothing, says where in a sentence, and can be tried again",
  () =>
    withKit(async (kit) => {
      const made = await kit.make("a");
      const content = { ...NO_CONTENT, user: { name: "app", password: USER_PASSWORD } };
      const seen: string[] = [];
      for (
        const [text, words] of [
          [
            "create table a (id int);\nselect * from nowhere;",
            /"\/setup.sql" failed: .*"nowhere" does not exist \(line 2\)\. Fix the script/,
          ],
          ["copy pg_class from stdin", /"\/setup.sql" failed: COPY FROM STDIN is not supported/],
        ] as const
      ) {
        const error = await assertRejects(
          () => made.instance.bootstrap.initialize({ firstContent: { ...content, sql: { path: "/setup.sql", text } } }),
          InstanceError,
        );
        assertMatch(error.message, words);
        assert(!error.message.includes("et-9f3"));
        seen.push(allProcessTitles());
        assertEquals(await made.instance.data.inspect(), { kind: "empty" });
        assertEquals(await pathExists(`${made.dataDir}.pgraft-new`), false);
        assertEquals(pidsIn(`${made.dataDir}.pgraft-new`), []);
      }
      const staging = `${made.dataDir}.pgraft-new`;
      assert(seen.every((titles) => !titles.includes(staging)));
      const taken = await assertRejects(
        () =>
          made.instance.bootstrap.initialize({
            firstContent: { ...content, user: { name: "postgres", password: null } },
          }),
        InstanceError,
      );
      assertMatch(taken.message, /first_user "postgres" failed: .*exists/);
      await made.instance.bootstrap.initialize({ firstContent: content });
      assertEquals((await made.instance.data.inspect()).kind, "present");
    }),
);

Deno.test(
  "a server that a killed bootstrap node left in the staging directory is stopped before that is removed",
  () =>
    withKit(async (kit) => {
      const made = await kit.make("a");
      const slow = made.instance.bootstrap.initialize({
        firstContent: { ...NO_CONTENT, sql: { path: "/slow.sql", text: "select pg_sleep(3600)" } },
      }).catch(() => {});
      const staging = `${made.dataDir}.pgraft-new`;
      await untilInstance("the SQL runs", () => pidsIn(staging).some((pid) => titleOf(pid).includes("SELECT")));
      const left = pidsIn(staging);
      assert(left.length > 0);
      kit.defer(() => slow);
      // A killed node cleans nothing up. Here that would race with its successor.
      made.instance.data.clearStaging = () => Promise.resolve();
      const successor = await kit.make("a");
      await successor.instance.bootstrap.initialize();
      await slow;
      assertEquals(pidsIn(staging), []);
      assertEquals(allProcessTitles().includes(staging), false);
    }),
);
