/**
 * Tests the web UI without a browser. Its modules in ./browser are concatenated into one script, page.js.
 *
 * @module
 */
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
const BUNDLE = PAGE_FILES.get("page.js") ?? "";

/** The names of a script's top-level functions, classes and variables. */
function declaredNames(script: string): string[] {
  return script.match(/(?<=^(?:export )?(?:async )?(?:function\*?|class|const|let) )\w+/gm) ?? [];
}

function readModules(): string[] {
  const folder = new URL("./browser/", import.meta.url);
  const paths = readdirSync(folder, { recursive: true, encoding: "utf8" }).filter((path) => path.endsWith(".js"));
  return paths.map((path) => Deno.readTextFileSync(new URL(path, folder)));
}

Deno.test("the web UI's bundle declares each name of its modules exactly once", () => {
  const namesInModules = new Set(readModules().flatMap(declaredNames));

  assertEquals(declaredNames(BUNDLE).toSorted(), [...namesInModules].toSorted());
});

Deno.test("the web UI's bundle has no imports", () => {
  assertEquals(BUNDLE.match(/^import\b.*/gm), null);
});

Deno.test("the web UI is smaller than 150 KB", () => {
  const { size } = new Blob([pageDocument([]).text, ...PAGE_FILES.values()]);

  assert(size < MAX_PAGE_BYTES, `${size} bytes`);
});

Deno.test("the web UI never capitalizes a text, which may begin with the name of a host or a table", () => {
  const code = [...PAGE_FILES.values()].join("\n");

  assertEquals(code.match(/to(?:Locale)?UpperCase|text-transform|first-letter/g), null);
});

Deno.test("browserOrigins() writes the members' addresses as a browser does", () => {
  const origins = browserOrigins("https", ["DB1.example:7401", "10.0.0.2:443"]);

  assertEquals(origins, ["https://db1.example:7401", "https://10.0.0.2"]);
});

const UNFIT_ADDRESSES = {
  "an IPv6 address": "[::1]:7401",
  "a wildcard": "*:1",
  "an injected directive": "a:1; script-src *",
  "a quote": 'a"b:1',
  "an invalid port": "a:99999",
  "an empty address": "",
};

for (const [name, address] of Object.entries(UNFIT_ADDRESSES)) {
  Deno.test(`browserOrigins() keeps ${name} out of the Content-Security-Policy`, () => {
    assertEquals(browserOrigins("https", [address]), []);
  });
}

// CORS allows a page that one member has served to call the others.
const MEMBER_ORIGINS = ["http://127.0.0.1:7401"];

Deno.test("isMemberOrigin() accepts a member's origin", () => {
  assertEquals(isMemberOrigin("http://127.0.0.1:7401", MEMBER_ORIGINS), true);
});

Deno.test("isMemberOrigin() accepts localhost for 127.0.0.1", () => {
  assertEquals(isMemberOrigin("http://localhost:7401", MEMBER_ORIGINS), true);
});

Deno.test("isMemberOrigin() rejects another port or scheme", () => {
  assertEquals(isMemberOrigin("http://localhost:80", MEMBER_ORIGINS), false);
  assertEquals(isMemberOrigin("https://127.0.0.1:7401", MEMBER_ORIGINS), false);
});

Deno.test("isMemberOrigin() rejects the opaque origin of a sandboxed page", () => {
  assertEquals(isMemberOrigin("null", MEMBER_ORIGINS), false);
});

interface TestSession {
  readonly pid: number;
  readonly blockedBy?: number[];
  readonly state?: "active" | "idle";
}

/** Returns the rows in which the web UI shows who blocks whom. */
function treeOf(...given: TestSession[]): { pid: number; depth: number }[] {
  // sampleOf() fills in the other fields.
  const { sessions } = sampleOf(SESSIONS_RESPONSE, {
    sessions: given.map(({ pid, state = "active", blockedBy = [] }) => ({ pid, state, blocked_by: blockedBy })),
  });
  return sessionTree(sessions).map(({ session, depth }) => ({ pid: session.pid, depth }));
}

Deno.test("sessionTree() shows a queue below the holder of its lock", () => {
  // Session 3 holds the lock. Session 2 is also blocked by session 1, which is ahead of it in the queue.
  const tree = treeOf({ pid: 1, blockedBy: [3] }, { pid: 2, blockedBy: [1, 3] }, { pid: 3 });

  assertEquals(tree, [{ pid: 3, depth: 0 }, { pid: 1, depth: 1 }, { pid: 2, depth: 1 }]);
});

Deno.test("sessionTree() nests a chain of blocked sessions", () => {
  const tree = treeOf({ pid: 1, blockedBy: [2] }, { pid: 2, blockedBy: [3] }, { pid: 3 });

  assertEquals(tree, [{ pid: 3, depth: 0 }, { pid: 2, depth: 1 }, { pid: 1, depth: 2 }]);
});

Deno.test("sessionTree() shows each session of a deadlock once", () => {
  const tree = treeOf({ pid: 1, blockedBy: [2] }, { pid: 2, blockedBy: [1] }, { pid: 3, blockedBy: [2] });

  // The cycle of sessions 1 and 2 has no root, so the first of them becomes one.
  assertEquals(tree, [{ pid: 1, depth: 0 }, { pid: 2, depth: 1 }, { pid: 3, depth: 2 }]);
});

Deno.test("sessionTree() shows a session that a prepared transaction blocks at the top level", () => {
  // pg_blocking_pids() gives a prepared transaction the PID 0.
  const tree = treeOf({ pid: 1, blockedBy: [0] });

  assertEquals(tree, [{ pid: 1, depth: 0 }]);
});

Deno.test("sessionTree() omits an idle session that blocks no other", () => {
  const tree = treeOf({ pid: 1, state: "idle" });

  assertEquals(tree, []);
});

/** Previews a setting in the web UI, and returns what it posts. The fake API's one cluster setting is `survive`. */
async function postedBodies(setting: { name: string; value: string }): Promise<unknown[]> {
  const bodies: unknown[] = [];
  await using server = Deno.serve({ hostname: "127.0.0.1", port: 0, onListen: () => {} }, async (request) => {
    if (request.method === "GET") return Response.json({ cluster: { survive: "node" } });
    bodies.push(await request.json());
    return Response.json({ changes: [] });
  });

  Object.assign(state, { connection: { origin: `http://127.0.0.1:${server.addr.port}`, token: "t" } });
  try {
    await settingAction().plan(setting);
  } finally {
    Object.assign(state, { connection: null });
  }
  return bodies;
}

Deno.test("the web UI sends a cluster setting under cluster", async () => {
  const bodies = await postedBodies({ name: "survive", value: "zone" });

  assertEquals(bodies, [{ cluster: { survive: "zone" }, dry_run: true }]);
});

Deno.test("the web UI sends any other setting as a PostgreSQL parameter", async () => {
  const bodies = await postedBodies({ name: "work_mem", value: "8MB" });

  assertEquals(bodies, [{ parameters: { work_mem: "8MB" }, dry_run: true }]);
});
