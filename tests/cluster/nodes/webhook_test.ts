/**
 * Tests webhook notifications by following docs/operate/monitoring.md on three nodes named ash, birch and cedar. The
 * steps build on each other. "hidden-key" is the secret part of the webhook's URL.
 *
 * @module
 */
import { assert, assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import type { WebhookMessage } from "../../../server/health/webhook/state.ts";
import { allocatePorts } from "../../kits/base/ports.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { type InitMachine, joinTokensIn, openInitShell } from "../../kits/nodes/init_kit.ts";
import { type ManagedProcess, until } from "../../kits/nodes/mod.ts";

const SWITCHOVER = /after a switchover/;

/** A request to the test's webhook, and how the webhook responded. */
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

Deno.test("the webhook behaves as docs/operate/monitoring.md describes", async (t) => {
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
  const [ash, birch, cedar] = [shell.machine("one"), shell.machine("two"), shell.machine("three")];
  const runOn = ({ config }: InitMachine, script: string, code = 0): Promise<string> =>
    shell.run(`export PGRAFT_CONFIG=${config}\n${script}`, code);
  const untilReceived = (pattern: RegExp, answer: Received["status"] = 200): Promise<Received> =>
    until(() => received.find((request) => request.status === answer && pattern.test(request.message.text)) ?? null, {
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
  const settled = (machine: InitMachine): Promise<string> => runOn(machine, "pgraft ctl bootstrap run --timeout 120");
  const add = async (machine: InitMachine, name: string): Promise<void> => {
    const [token] = joinTokensIn(await runOn(ash, "pgraft ctl token join"));
    await shell.run(`pgraft init --join ${token} ${machine.flags} --node-name ${name}`);
    start(machine);
    await settled(machine);
  };

  await shell.run(`pgraft init ${ash.flags} --cluster-name shop --node-name ash`);
  start(ash);
  await settled(ash);
  await add(birch, "birch");
  let secret = "";

  await t.step("a URL is tested before it is saved, and is never printed", async () => {
    const refusals = await runOn(
      ash,
      `! pgraft ctl config webhook set ftp://host/hidden-key
      ! pgraft ctl config webhook set http://127.0.0.1:${allocatePorts(1)[0]}/hidden-key
      pgraft ctl config webhook show`,
    );
    assertMatch(refusals, /must begin with https.*Connection refused.*Nothing was changed.*No webhook is configured/s);

    const setOutput = await runOn(
      ash,
      docBlock("docs/operate/monitoring.md#set", { "https://chat.example.com/hooks/KEY": url }),
    );
    secret = /whsec_\S+/.exec(setOutput)?.[0] ?? "";

    await add(cedar, "cedar");
    const testOutput = await runOn(cedar, docBlock("docs/operate/monitoring.md#test"));
    await untilReceived(/^\[shop\] this is a test from cedar/);
    assert(!/hidden-key/.test(refusals + setOutput + testOutput) && !testOutput.includes(secret));
  });

  await t.step("a hanging webhook does not delay a switchover, and is reported in the status", async () => {
    status = "hang";
    await runOn(ash, "pgraft ctl switchover birch --yes");
    await untilReceived(/birch is the primary after a switchover from ash/, "hang");
    await until(async () => assertMatch(await runOn(ash, "pgraft ctl status || true"), /the webhook is failing/), {
      what: "the finding is shown",
      longestPauseMs: 5000,
    });
  });

  await t.step("a node that starts without a quorum sends its own notification", async () => {
    await Promise.all([ash, birch, cedar].map(kill));
    status = 200;
    start(cedar);
    await untilReceived(/problem: cedar has no Raft leader/);
  });

  await t.step("an undelivered message survives a restart of all nodes, and keeps its ID", async () => {
    start(ash);
    const [first, retried] = [await untilReceived(SWITCHOVER, "hang"), await untilReceived(SWITCHOVER)];
    assertEquals([retried.body, retried.headers.get("webhook-id")], [first.body, first.message.id]);
    await untilReceived(/resolved: cedar has no Raft leader/);
  });

  await t.step("a failover is reported, and so are the loss and the return of a node", async () => {
    await untilReceived(/pgraft on birch is unreachable\. Check/);
    await runOn(birch, "pgraft stop --postgres");
    await untilReceived(/is the primary after a failover from birch/);
    start(birch);
    await untilReceived(/resolved: pgraft on birch is unreachable/);
  });

  await t.step("messages, ctl and the log use node names, even for a removed node", async () => {
    await settled(ash);
    const output = await runOn(
      ash,
      "pgraft ctl node remove birch --yes; pgraft ctl failover status; pgraft ctl history --wide",
    );
    assertMatch(output, /birch was removed from the cluster.*cedar.*switchover +ash +birch/s);
    for (const text of [output, ...received.map(({ message }) => message.text)]) assert(!/nodes? \d/i.test(text), text);
    assertMatch(running.get(cedar)?.output() ?? "", /code=raft_role_changed .*leader=(ash|cedar) /);
  });

  await t.step(
    "every request is signed, no secret is logged, and turning the webhook off deletes the URL",
    async () => {
      for (const request of received) assert(await isSigned(request, secret), request.body);
      for (const { output } of processes) assert(!output().includes("hidden-key") && !output().includes(secret));

      await runOn(ash, docBlock("docs/operate/monitoring.md#off"));
      const file = async ({ config }: InitMachine): Promise<string> =>
        join(/^data_dir = (.*)$/m.exec(await Deno.readTextFile(config))?.[1] ?? "", "webhook.json");
      await until(async () => assert(!(await Deno.readTextFile(await file(cedar))).includes("hidden-key")), {
        what: "the URL is forgotten",
      });
    },
  );
});
