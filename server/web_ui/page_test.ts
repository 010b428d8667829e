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

Deno.test("the page's script holds every module once and imports nothing", () => {
  const script = PAGE_FILES.get("page.js") ?? "";
  const folder = new URL("./browser/", import.meta.url);
  const declared = (text: string): string[] =>
    text.match(/(?<=^(?:export )?(?:async )?(?:function\*?|class|const|let) )\w+/gm) ?? [];
  const names = readdirSync(folder, { recursive: true, encoding: "utf8" }).filter((name) => name.endsWith(".js"))
    .flatMap((name) => declared(Deno.readTextFileSync(new URL(name, folder))));
  assertEquals(declared(script).toSorted(), [...new Set(names)].toSorted());
  assertEquals(script.match(/^import\b.*/gm), null);
});

Deno.test("the whole page is under 150 KB", () => {
  const { size } = new Blob([pageDocument([]).text, ...PAGE_FILES.values()]);
  assert(size < MAX_PAGE_BYTES, `${size} bytes`);
});

Deno.test("the web UI never capitalizes a text, which may begin with the name of a host or a table", () => {
  const code = [...PAGE_FILES.values()].join("\n");

  assertEquals(code.match(/to(?:Locale)?UpperCase|text-transform|first-letter/g), null);
});

Deno.test("browserOrigins() lets nothing into the policy that is not a plain address", () => {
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

Deno.test("isMemberOrigin() knows the members, also as localhost, and nobody else", () => {
  const origins = [
    "http://127.0.0.1:7401",
    "http://localhost:7401",
    "http://localhost:80",
    "https://127.0.0.1:7401",
    "null",
  ];
  assertEquals(origins.map((one) => isMemberOrigin(one, ["http://127.0.0.1:7401"])), [true, true, false, false, false]);
});

/** The blockers of sessions 1, 2 and so on, null for an idle one; and the tree, with a dot for each level. */
const TREES: readonly (readonly [string, readonly (readonly number[] | null)[], string])[] = [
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

Deno.test("the page changes every setting of the cluster as one, and not as a parameter", async () => {
  const bodies: unknown[] = [];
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
