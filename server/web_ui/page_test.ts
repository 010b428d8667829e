import { assert, assertEquals } from "@std/assert";
import { readdirSync } from "node:fs";
import { sampleOf } from "../../tests/kits/server/api/sample_kit.ts";
import { SESSIONS_RESPONSE } from "../health/schemas.ts";
import { isMemberOrigin } from "../platform/cors.ts";
import { browserOrigins } from "../platform/http/access.ts";
import { state } from "./browser/core/state.js";
import { sessionTree } from "./browser/activity.js";
import { settingAction } from "./browser/settings.js";
import { PAGE_FILES } from "./files.ts";
import { pageDocument } from "./routes.ts";

const MAX_PAGE_BYTES = 150_000;

Deno.test("the web UI's bundle has every module once, and no imports", () => {
  const script = PAGE_FILES.get("page.js") ?? "";
  const folder = new URL("./browser/", import.meta.url);
  const declared = (text: string): string[] =>
    text.match(/(?<=^(?:export )?(?:async )?(?:function\*?|class|const|let) )\w+/gm) ?? [];
  const names = readdirSync(folder, { recursive: true, encoding: "utf8" }).filter((name) => name.endsWith(".js"))
    .flatMap((name) => declared(Deno.readTextFileSync(new URL(name, folder))));

  assertEquals(declared(script).toSorted(), [...new Set(names)].toSorted());
  assertEquals(script.match(/^import\b.*/gm), null);
});

Deno.test("the web UI is smaller than 150 KB", () => {
  const { size } = new Blob([pageDocument([]).text, ...PAGE_FILES.values()]);
  assert(size < MAX_PAGE_BYTES, `${size} bytes`);
});

Deno.test("the web UI never capitalizes a text, which may begin with the name of a host or a table", () => {
  const code = [...PAGE_FILES.values()].join("\n");

  assertEquals(code.match(/to(?:Locale)?UpperCase|text-transform|first-letter/g), null);
});

Deno.test("browserOrigins() lets only plain addresses into the Content-Security-Policy", () => {
  assertEquals(
    browserOrigins("https", [
      "DB1.example:7401",
      "10.0.0.2:443",
      "[::1]:7401",
      "*:1",
      "a:1; script-src *",
      'a"b:1',
      "a:99999",
      "",
    ]),
    ["https://db1.example:7401", "https://10.0.0.2"],
  );
});

Deno.test("isMemberOrigin() accepts a member's origin, also as localhost, and no other", () => {
  const isMember = (origin: string): boolean => isMemberOrigin(origin, ["http://127.0.0.1:7401"]);

  assertEquals(isMember("http://127.0.0.1:7401"), true);
  assertEquals(isMember("http://localhost:7401"), true);
  assertEquals(isMember("http://localhost:80"), false);
  assertEquals(isMember("https://127.0.0.1:7401"), false);
  assertEquals(isMember("null"), false);
});

/**
 * `blockers` has the PIDs that block sessions 1, 2 and so on, or null for an idle one. `tree` has a dot for each level.
 */
const TREES: readonly (readonly [name: string, blockers: readonly (readonly number[] | null)[], tree: string])[] = [
  ["a queue below the holder of its lock", [[3], [1, 3], []], "3 .1 .2"],
  ["a chain", [[2], [3], []], "3 .2 ..1"],
  ["each session of a deadlock once", [[2], [1], [2]], "1 .2 ..3"],
  ["a session that a prepared transaction blocks, and no idle one", [[0], null], "1"],
];

for (const [name, blockers, tree] of TREES) {
  Deno.test(`sessionTree() shows ${name}`, () => {
    const { sessions } = sampleOf(SESSIONS_RESPONSE, {
      sessions: blockers.map((pids, at) => ({ pid: at + 1, state: pids ? "active" : "idle", blocked_by: pids ?? [] })),
    });

    assertEquals(
      sessionTree(sessions).map(({ session, depth }) => `${".".repeat(depth)}${session.pid}`).join(" "),
      tree,
    );
  });
}

Deno.test("the web UI sends a cluster setting under cluster, and any other name under parameters", async () => {
  const bodies: unknown[] = [];
  // A fake API, whose only cluster setting is `survive`.
  const server = Deno.serve({ hostname: "127.0.0.1", port: 0, onListen: () => {} }, async (request) => {
    if (request.method === "GET") return Response.json({ cluster: { survive: "node" } });
    bodies.push(await request.json());
    return Response.json({ changes: [] });
  });
  Object.assign(state, { connection: { origin: `http://127.0.0.1:${server.addr.port}`, token: "t" } });

  try {
    await settingAction().plan({ name: "survive", value: "zone" });
    await settingAction().plan({ name: "work_mem", value: "8MB" });
  } finally {
    Object.assign(state, { connection: null });
    await server.shutdown();
  }

  assertEquals(bodies, [
    { cluster: { survive: "zone" }, dry_run: true },
    { parameters: { work_mem: "8MB" }, dry_run: true },
  ]);
});
