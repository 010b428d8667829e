// `ctl database session list` shows the PostgreSQL sessions of all nodes, here against a fake node.

import { assert, assertEquals, assertMatch, assertNotMatch, assertStringIncludes } from "@std/assert";
import { ctl, type CtlTestResult, fakeRoutes } from "../../../tests/kits/cli/ctl_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { EXIT } from "../../framework/failure.ts";

/** Compares a text with the snapshot of its exact wording, in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

const SESSION = { node: "node1", user: "app", state_ms: 1500, statement: "select\n  1" };
const BLOCKING = { ...SESSION, pid: 11, state: "idle in transaction", blocking: true };
const BLOCKED = { ...SESSION, pid: 12, state: "active", blocked_by: [BLOCKING.pid] };
const COMMITTING = { ...SESSION, pid: 13, state: "active", waits_for_standbys: true };
const RUNNING = { ...SESSION, pid: 14, state: "active" };
const IDLE_IN_TRANSACTION = { ...SESSION, pid: 15, state: "idle in transaction" };
const IDLE = { ...SESSION, pid: 16, state: "idle" };
const SESSIONS = [BLOCKING, BLOCKED, COMMITTING, RUNNING, IDLE_IN_TRANSACTION, IDLE];

function listSessions(response: object, ...flags: string[]): Promise<CtlTestResult> {
  return ctl(["database", "session", "list", ...flags], fakeRoutes({ "GET /v1/sessions": response }));
}

/** Returns the PIDs of the `SESSIONS` that a view selects, from its JSON output. */
async function pidsInView(view: string): Promise<number[]> {
  const { out } = await listSessions({ sessions: SESSIONS }, "--view", view, "--json");
  const sessions: { pid: number }[] = JSON.parse(out).sessions;
  return sessions.map(({ pid }) => pid);
}

Deno.test("session list shows the activity of each session that is not idle", async (t) => {
  const { code, out, err } = await listSessions({ sessions: SESSIONS });

  assertEquals(code, EXIT.ok);
  assertEquals(err, "");
  assertMatch(out, / 11 .* idle, blocking /);
  assertMatch(out, / 12 .* wait 11 /);
  assertMatch(out, / 13 .* wait standbys /);
  assertMatch(out, / 14 .* running /);
  assertMatch(out, / 15 .* idle in tx /);
  assertNotMatch(out, / 16 /);
  await assertWording(t, out);
});

Deno.test("session list --view running selects the active sessions that do not wait", async () => {
  assertEquals(await pidsInView("running"), [RUNNING.pid]);
});

Deno.test("session list --view waiting selects the sessions that wait for a lock or for standbys", async () => {
  assertEquals(await pidsInView("waiting"), [BLOCKED.pid, COMMITTING.pid]);
});

Deno.test("session list --view blocking selects the sessions that block others", async () => {
  assertEquals(await pidsInView("blocking"), [BLOCKING.pid]);
});

Deno.test("session list --view all includes idle sessions", async () => {
  assertEquals(await pidsInView("all"), SESSIONS.map(({ pid }) => pid));
});

/** A client can choose such a user name or statement: it is long, and would clear the terminal. */
const HOSTILE_TEXT = `\x1b[2J\x9b${"x".repeat(200)}`;
const HOSTILE_SESSION = { state: "active", user: HOSTILE_TEXT, statement: HOSTILE_TEXT };

Deno.test("session list fits 80 columns", async () => {
  const { out } = await listSessions({ sessions: [HOSTILE_SESSION] });

  for (const line of out.split("\n")) assert(line.length <= 80, line);
});

Deno.test("session list prints no control character", async () => {
  const { out } = await listSessions({ sessions: [HOSTILE_SESSION] });

  for (const line of out.split("\n")) assertNotMatch(line, /\p{Control}/u);
});

Deno.test("session list fails with what is missing if a node did not respond", async (t) => {
  const { code, err } = await listSessions({
    sessions: SESSIONS,
    totals: [{ sessions: SESSIONS.length + 3 }], // The node that responded has left out three.
    missing: [{ reason: "node2 does not answer" }],
  });

  assertEquals(code, EXIT.failure);
  assertStringIncludes(err, "3 more sessions are not listed");
  assertStringIncludes(err, "node2 does not answer");
  await assertWording(t, err);
});
