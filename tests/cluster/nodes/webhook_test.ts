import { assert, assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import type { WebhookMessage } from "../../../server/health/webhook/state.ts";
import { allocatePorts } from "../../kits/base/ports.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { type InitMachine, joinTokensIn, openInitShell } from "../../kits/nodes/init_kit.ts";
import { type ManagedProcess, until } from "../../kits/nodes/mod.ts";

const SWITCHOVER = /after a switchover/;

interface Received {
  readonly headers: Headers;
  readonly body: string;
  readonly message: WebhookMessage;
  readonly status: number | "hang";
}

async function isSigned({ headers, body }: Received, secret: string): Promise<boolean> {
  const bytes = Uint8Array.fromBase64(secret.slice("whsec_".length));
  const key = await crypto.subtle.importKey("raw", bytes, { name: "HMAC", hash: "SHA-256" }, false, ["verify"]);
  const signed = new TextEncoder().encode(`${headers.get("webhook-id")}.${headers.get("webhook-timestamp")}.${body}`);
  const signature = Uint8Array.fromBase64(headers.get("webhook-signature")?.replace(/^v1,/, "") ?? "");
  return await crypto.subtle.verify("HMAC", key, signature, signed);
}

Deno.test("docs/operate/monitoring.md holds on a cluster made by init", async (t) => {
  const received: Received[] = [];
  let status: Received["status"] = 200;
  const released = Promise.withResolvers<void>();
  await using server = Deno.serve({ hostname: "127.0.0.1", port: 0, onListen: () => {} }, async (request) => {
    const [headers, body] = [new Headers(request.headers), await request.text()];
    received.push({ headers, body, message: JSON.parse(body), status });
    if (status !== "hang") return new Response(null, { status });
    await released.promise;
    return new Response(null, { status: 500 });
  });
  using _release = { [Symbol.dispose]: () => released.resolve() };
  const url = `http://127.0.0.1:${server.addr.port}/hooks/hidden-key`;
  await using shell = await openInitShell();
  const [one, two, three] = [shell.machine("one"), shell.machine("two"), shell.machine("three")];
  const at = ({ config }: InitMachine, script: string, code = 0): Promise<string> =>
    shell.run(`export PGRAFT_CONFIG=${config}\n${script}`, code);
  const told = (pattern: RegExp, answer: Received["status"] = 200): Promise<Received> =>
    until(() => received.find((one) => one.status === answer && pattern.test(one.message.text)) ?? null, {
      what: `${pattern} is sent`,
      timeoutMs: 120_000,
    }).catch((cause) => Promise.reject(new Error(received.map(({ message }) => message.text).join("\n"), { cause })));
  const processes: ManagedProcess[] = [];
  const running = new Map<InitMachine, ManagedProcess>();
  const start = (machine: InitMachine): void => {
    const process = shell.serve(machine);
    processes.push(process);
    running.set(machine, process);
  };
  const kill = async (machine: InitMachine): Promise<void> => await running.get(machine)?.[Symbol.asyncDispose]();
  const settled = (machine: InitMachine): Promise<string> => at(machine, "pgraft ctl bootstrap run --timeout 120");
  const add = async (machine: InitMachine, name: string): Promise<void> => {
    const [token] = joinTokensIn(await at(one, "pgraft ctl token join"));
    await shell.run(`pgraft init --join ${token} ${machine.flags} --node-name ${name}`);
    start(machine);
    await settled(machine);
  };
  await shell.run(`pgraft init ${one.flags} --cluster-name shop --node-name ash`);
  start(one);
  await settled(one);
  await add(two, "birch");
  let secret = "";

  await t.step("a URL is tried first, and never repeated", async () => {
    const refusals = await at(
      one,
      `! pgraft ctl config webhook set ftp://host/hidden-key
      ! pgraft ctl config webhook set http://127.0.0.1:${allocatePorts(1)[0]}/hidden-key
      pgraft ctl config webhook show`,
    );
    assertMatch(refusals, /must begin with https.*Connection refused.*Nothing was changed.*No webhook is configured/s);
    const set = await at(
      one,
      docBlock("docs/operate/monitoring.md#set", { "https://chat.example.com/hooks/KEY": url }),
    );
    secret = /whsec_\S+/.exec(set)?.[0] ?? "";
    await add(three, "cedar");
    const tested = await at(three, docBlock("docs/operate/monitoring.md#test"));
    await told(/^\[shop\] this is a test from cedar/);
    assert(!/hidden-key/.test(refusals + set + tested) && !tested.includes(secret));
  });

  await t.step("a webhook that hangs holds up no switchover, and is a finding", async () => {
    status = "hang";
    await at(one, "pgraft ctl switchover birch --yes");
    await told(/birch is the primary after a switchover from ash/, "hang");
    await until(async () => assertMatch(await at(one, "pgraft ctl status || true"), /the webhook is failing/), {
      what: "the finding is shown",
      longestPauseMs: 5000,
    });
  });

  await t.step("a node that starts without a majority speaks by itself", async () => {
    await Promise.all([one, two, three].map(kill));
    status = 200;
    start(three);
    await told(/problem: cedar has no Raft leader/);
  });

  await t.step("a message outlasts the restart of all nodes, with its ID", async () => {
    start(one);
    const [first, again] = [await told(SWITCHOVER, "hang"), await told(SWITCHOVER)];
    assertEquals([again.body, again.headers.get("webhook-id")], [first.body, first.message.id]);
    await told(/resolved: cedar has no Raft leader/);
  });

  await t.step("a failover is told, and a dead node until it is back", async () => {
    await told(/pgraft on birch is unreachable\. Check/);
    await at(two, "pgraft stop --postgres");
    await told(/is the primary after a failover from birch/);
    start(two);
    await told(/resolved: pgraft on birch is unreachable/);
  });

  await t.step("messages, ctl and the log use names, also for a member that was removed", async () => {
    await settled(one);
    const said = await at(
      one,
      "pgraft ctl node remove birch --yes; pgraft ctl failover status; pgraft ctl history --wide",
    );
    assertMatch(said, /birch was removed from the cluster.*cedar.*switchover +ash +birch/s);
    for (const text of [said, ...received.map(({ message }) => message.text)]) assert(!/nodes? \d/i.test(text), text);
    assertMatch(running.get(three)?.output() ?? "", /code=raft_role_changed .*leader=(ash|cedar) /);
  });

  await t.step("all was signed, no secret was logged, and off forgets it", async () => {
    for (const one of received) assert(await isSigned(one, secret), one.body);
    for (const { output } of processes) assert(!output().includes("hidden-key") && !output().includes(secret));
    await at(one, docBlock("docs/operate/monitoring.md#off"));
    const file = async ({ config }: InitMachine): Promise<string> =>
      join(/^data_dir = (.*)$/m.exec(await Deno.readTextFile(config))?.[1] ?? "", "webhook.json");
    await until(async () => assert(!(await Deno.readTextFile(await file(three))).includes("hidden-key")), {
      what: "the URL is forgotten",
    });
  });
});
