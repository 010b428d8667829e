import { assertEquals, assertStringIncludes } from "@std/assert";
import { fakeProblem, type FakeResponder, maskVolatile } from "../../../tests/kits/cli/cli_kit.ts";
import { ctl } from "../../../tests/kits/cli/ctl_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";

const assertWording = wordingOf(import.meta.url);

interface Member {
  readonly id: number;
  readonly role?: string;
  readonly pending?: readonly string[];
}

/** A fake cluster that completes each task immediately, or refuses it with the reason `refusal`. */
function fakeCluster(members: readonly Member[], refusal = ""): FakeResponder {
  let lastTask = 0;
  const taskOfNode = new Map<number, number>();
  return ({ method, path }) => {
    if (method === "GET" && path === "/v1/cluster") {
      return Response.json({
        members: members.map(({ id, role = "standby" }) => ({
          id,
          kind: "database",
          role,
          state: role === "primary" ? "running" : "streaming",
          task: { number: taskOfNode.get(id) ?? 0, state: refusal === "" ? "done" : "refused", reason: refusal },
        })),
      });
    }
    const id = Number(path.split("/")[3]);
    lastTask += 1;
    taskOfNode.set(id, lastTask);
    return Response.json({ id, task_number: lastTask, maintenance: true });
  };
}

const MEMBERS: readonly Member[] = [
  { id: 1, role: "primary", pending: ["shared_buffers"] },
  { id: 2, pending: ["shared_buffers"] },
  { id: 3 },
];

/** Runs a ctl command, and returns the requests other than GET as `paths`. */
async function runTasks(
  args: readonly string[],
  members = MEMBERS,
): Promise<{ code: number; paths: string[]; out: string }> {
  const { code, out, seen } = await ctl(args, fakeCluster(members));
  const paths = seen.filter(({ method }) => method !== "GET").map(({ method, path }) => `${method} ${path}`);
  return { code, paths, out };
}

Deno.test("restart fails if the node comes back with its former settings", async (t) => {
  const refusing: FakeResponder = ({ method, path }) => {
    if (method !== "GET") {
      return Response.json({ id: Number(path.split("/")[3]), task_number: 1 });
    }
    const members = MEMBERS.map(({ id, role = "standby", pending = [] }) => ({
      id,
      kind: "database",
      role,
      state: role === "primary" ? "running" : "streaming",
      config: { pending_restart: pending, error: "no memory" },
      task: { number: 1, state: "done", reason: "" },
    }));
    return Response.json({ members });
  };
  const { code, err, seen } = await ctl(["restart", "2", "--yes"], refusing);
  assertEquals(code, 1);
  assertStringIncludes(err, "no memory");
  await assertWording(t, maskVolatile(err));

  const changes = seen.filter(({ method }) => method !== "GET");
  assertEquals(changes.map(({ path }) => path), ["/v1/nodes/2/restart"]);
});

Deno.test("reload, password, reinit and maintenance address the named node", async () => {
  const cases: [string[], string][] = [
    [["config", "reload", "2"], "POST /v1/nodes/2/reload"],
    [["replication", "password", "2"], "POST /v1/nodes/2/password"],
    [["node", "reinit", "3", "--yes"], "POST /v1/nodes/3/reinit"],
    [["maintenance", "2", "on"], "PUT /v1/nodes/2/maintenance"],
  ];
  for (const [args, path] of cases) {
    const { code, paths } = await runTasks(args);
    assertEquals([code, paths], [0, [path]]);
  }
});

Deno.test("reinit reports the clone's progress until the node streams again", async (t) => {
  const states = [
    {
      state: "cloning",
      transfer_progress: { source: "node1", remaining_ms: null, done_bytes: 1, sent_bytes: 1, total_bytes: 4 },
    },
    {
      state: "cloning",
      transfer_progress: { source: "node1", remaining_ms: null, done_bytes: 26, sent_bytes: 26, total_bytes: 100 },
    },
    {
      state: "cloning",
      transfer_progress: { source: "node1", remaining_ms: null, done_bytes: 3, sent_bytes: 3, total_bytes: 4 },
    },
    { state: "streaming", transfer_progress: null },
  ];
  let polls = 0;
  const { code, err } = await ctl(["node", "reinit", "2", "--yes"], ({ method }) => {
    if (method !== "GET") return Response.json({ id: 2, task_number: 1 });
    const now = states[Math.min(polls++, states.length - 1)];
    const state = polls < states.length ? "running" : "done";
    return Response.json({ members: [{ id: 2, kind: "database", ...now, task: { number: 1, state } }] });
  });

  assertEquals(code, 0);
  await assertWording(t, maskVolatile(err));
});

Deno.test("reinit prints the reason when the node refuses the task", async (t) => {
  const { code, err } = await ctl(["node", "reinit", "2", "--yes"], fakeCluster(MEMBERS, "It is the primary"));
  assertEquals(code, 1);
  assertStringIncludes(err, "It is the primary");
  await assertWording(t, maskVolatile(err));
});

const invalid: string[][] = [
  ["restart", "2"],
  ["maintenance", "1", "on"],
  ["restart", "2", "--all"],
  ["restart", "--all", "--pending"],
  ["config", "reload", "2", "--all"],
  ["maintenance", "2", "maybe"],
  ["node", "reinit", "2"],
];

for (const args of invalid) {
  Deno.test(`ctl ${args.join(" ")} exits 2 and changes nothing`, async () => {
    const { code, paths } = await runTasks(args);
    assertEquals([code, paths], [2, []]);
  });
}

Deno.test("restart --check reports whether a node may be restarted, and restarts none", async (t) => {
  const blocker = "PostgreSQL on node 3 is cloning";
  const answer: FakeResponder = ({ path }) =>
    path === "/v1/restart?node=2"
      ? Response.json({ allowed: true })
      : fakeProblem(409, "conflict", { detail: blocker });

  const allowed = await ctl(["restart", "--check", "2"], answer);
  assertEquals(allowed.code, 0);
  await assertWording(t, allowed.out);
  const blocked = await ctl(["restart", "--check"], answer);
  assertEquals([blocked.code, blocked.out], [1, ""]);
  assertStringIncludes(blocked.err, blocker);
  assertEquals([...allowed.seen, ...blocked.seen].map(({ method }) => method), ["GET", "GET"]);
  const invalid = await ctl(["restart", "--check", "--all"], answer);
  assertEquals([invalid.code, invalid.seen], [2, []]);
});
