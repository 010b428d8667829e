import { assert, assertEquals, assertRejects } from "@std/assert";
import * as v from "valibot";
import { type MemberSurvey, STEP_MESSAGES } from "./machine.ts";
import type { RunMemberStep } from "./steps.ts";
import { planTakeover, Takeover } from "./takeover.ts";

const MEMBERS = ["a", "b", "c"].map((name) => ({ name, host: name }));
const END = { systemId: "7", timeline: 3, checkpointLsn: 4096 };
const NOTHING = { settings: {}, notes: [] };

interface World {
  /** Sees each call, such as `pause b`, and may throw. */
  readonly onCall?: (call: string) => void;
  readonly surveys?: Readonly<Record<string, Partial<MemberSurvey>>>;
  readonly signal?: AbortSignal;
}

/** Three members, of which b is the primary. */
function fakeMembers({ onCall, surveys }: World, calls: string[] = []): RunMemberStep {
  return async (member, step) => {
    const name = member?.name ?? "a";
    calls.push(`${step} ${name}`);
    await Promise.try(() => onCall?.(`${step} ${name}`));
    const survey: MemberSurvey = {
      name,
      members: MEMBERS,
      isPrimary: name === "b",
      systemId: "7",
      patroni: { service: "patroni", file: "/p.yml", user: "postgres", isEnabled: true },
      node: NOTHING,
      parameters: NOTHING,
      hba: NOTHING,
      tags: {},
      problems: [],
      ...surveys?.[name],
    };
    const outputs: Record<string, unknown> = { survey, stopPrimary: END, decide: END };
    return v.parse(STEP_MESSAGES[step][1], outputs[step]);
  };
}

async function attempt(world: World): Promise<{ calls: string[]; error: string }> {
  const calls: string[] = [];
  const draft = await planTakeover(fakeMembers({}), null, {});
  const signal = world.signal ?? new AbortController().signal;
  const ports = { ask: fakeMembers(world, calls), say: () => Promise.resolve(), signal };
  return { calls, error: await new Takeover(ports.ask, ports.say, ports.signal).run(draft).then(() => "", String) };
}

function failing(pattern: string): World {
  return { onCall: (call) => assert(!new RegExp(`^(${pattern})$`).test(call), "lost") };
}

Deno.test("Patroni is paused and stopped everywhere before any PostgreSQL is touched", async () => {
  const { calls, error } = await attempt({});
  assertEquals(error, "");
  assertEquals(
    calls.slice(3, 14).join(),
    "pause b,confirmPause b,confirmPause a,confirmPause c,stopPatroni a,stopPatroni c,stopPatroni b," +
      "stopPrimary b,stopStandby a,stopStandby c,decide b",
  );
});

Deno.test("a failure or Ctrl-C rolls back before the decision, and never after it", async () => {
  const { calls: all } = await attempt({});
  for (const [at, failed] of all.entries()) {
    if (failed.startsWith("prepare")) continue;
    const interrupt = new AbortController();
    const interrupted = { signal: interrupt.signal, onCall: (call: string) => call === failed && interrupt.abort() };
    for (const world of [failing(failed), interrupted]) {
      const { calls, error } = await attempt(world);
      const goesBack = at < all.indexOf("decide b");
      assertEquals(calls.some((call) => call.startsWith("restore")), goesBack, failed);
      assertEquals(calls.includes("decide b"), !goesBack, failed);
      assertEquals(error.includes("as before"), goesBack, failed);
    }
  }
});

Deno.test("a rollback resumes Patroni without a standby, but not without the primary", async () => {
  for (const [lost, resumes] of [["c", true], ["b", false]] as const) {
    const { calls, error } = await attempt(failing(`(stopPatroni|restore) ${lost}`));
    assertEquals(calls.includes("resume b"), resumes);
    assert(!calls.includes("forget b") && error.includes("--undo on b"), error);
  }
});

Deno.test("a plan is refused if the members do not agree", async () => {
  const parameters = { settings: { "postgresql.parameters.work_mem": "1MB" }, notes: [] };
  for (
    const [message, surveys] of Object.entries({
      "exactly one primary": { c: { isPrimary: true } },
      "c: It has another database": { c: { systemId: "8" } },
      "c: c leads to a": { c: { name: "a" } },
      "work_mem differs": { c: { parameters } },
      "b: a map": { b: { hba: { settings: {}, notes: ["a map"] } } },
      "a: PostgreSQL would not listen": { a: { node: { settings: { "postgresql.listen": "[::]:5432" }, notes: [] } } },
      "a: late": { a: { problems: ["late"] } },
    })
  ) {
    await assertRejects(() => planTakeover(fakeMembers({ surveys }), null, {}), Error, message);
  }
  await planTakeover(fakeMembers({ surveys: { c: { parameters } } }), null, parameters.settings);
});

Deno.test("a plan carries Patroni's tags over", async () => {
  const surveys = {
    a: { tags: { failover_priority: "2", nosync: "false", rack: "7" } },
    c: { tags: { failover_priority: "0", replicatefrom: "a" } },
  };
  const { plan, notes } = await planTakeover(fakeMembers({ surveys }), null, {});
  assertEquals(plan.tags, [["1", "failover_priority=101"], ["3", "nofailover=true", "cascade_from=1"]]);
  assertEquals(notes, ["tags.rack: pgraft has no equal"]);
});

Deno.test("an attempt that cannot write its files only removes them, since another may be at work", async () => {
  const { calls, error } = await attempt(failing("prepare b"));
  assertEquals(calls.join(), "prepare b,forget a,forget c,forget b");
  assert(error.endsWith("has not touched Patroni"), error);
});
