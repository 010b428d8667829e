import { assertEquals } from "@std/assert";
import { ctl, fakeRoutes } from "../../../tests/kits/cli/ctl_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";

const assertWording = wordingOf(import.meta.url);

const SESSIONS = [
  { pid: 11, state: "idle in transaction", blocking: true },
  { pid: 12, state: "active", blocked_by: [11] },
  { pid: 13, state: "active", waits_for_standbys: true },
  { pid: 14, state: "active" },
  { pid: 15, state: "idle in transaction" },
  { pid: 16, state: "idle" },
].map((session) => ({ node: "node1", user: "app", state_ms: 1500, statement: "select\n  1", ...session }));

function listSessions(response: object, ...flags: string[]): ReturnType<typeof ctl> {
  return ctl(["database", "session", "list", ...flags], fakeRoutes({ "GET /v1/sessions": response }));
}

Deno.test("ctl database session list shows the activity of each busy session", async (t) => {
  const { code, out, err } = await listSessions({ sessions: SESSIONS });
  assertEquals([code, err], [0, ""]);
  await assertWording(t, out);
});

Deno.test("ctl database session list --view filters the sessions, also with --json", async () => {
  const views = { running: [14], waiting: [12, 13], blocking: [11], all: [11, 12, 13, 14, 15, 16] };
  for (const [view, pids] of Object.entries(views)) {
    const { out } = await listSessions({ sessions: SESSIONS }, "--view", view, "--json");
    assertEquals(JSON.parse(out).sessions.map(({ pid }: { pid: number }) => pid), pids);
  }
});

Deno.test("ctl database session list fits 80 columns, and prints no control character", async () => {
  const evil = `\x1b[2J\x9b${"x".repeat(200)}`;
  const { out } = await listSessions({ sessions: [{ state: "active", user: evil, statement: evil }] });

  assertEquals(out.match(/.{81}|(?!\n)\p{Cc}/u), null);
});

Deno.test("ctl database session list reports an incomplete list, and fails if a node did not respond", async (t) => {
  const { code, err } = await listSessions({
    sessions: SESSIONS,
    totals: [{ sessions: 9 }],
    missing: [{ reason: "node2 does not answer" }],
  });
  await assertWording(t, err);
  assertEquals(code, 1);
});
