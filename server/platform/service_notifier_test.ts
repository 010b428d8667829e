// Tests the notifications to systemd (sd_notify), with a fake socket and a manual clock.
import { assert, assertEquals } from "@std/assert";
import { type ManualClock, manualClock } from "../../tests/kits/raft/http/clock_kit.ts";
import type { Environment } from "./config/sources.ts";
import { type ServiceNotifier, startServiceNotifier } from "./service_notifier.ts";

interface NotifierFixture {
  readonly notifier: ServiceNotifier;
  readonly clock: ManualClock;
  readonly systemd: { readonly received: string[]; isBusy: boolean };
}

/** Starts a notifier for PID 7. While `systemd.isBusy` is set, sending fails. */
function startNotifier(env: Environment = {}): NotifierFixture {
  const clock = manualClock();
  const systemd: NotifierFixture["systemd"] = { received: [], isBusy: false };
  const notifier = startServiceNotifier({
    env: { NOTIFY_SOCKET: "/notify", ...env },
    pid: 7,
    clock,
    open: () => ({
      send: (message) => !systemd.isBusy && systemd.received.push(message) > 0,
      [Symbol.dispose]: () => {},
    }),
  });
  assert(notifier !== null);
  return { notifier, clock, systemd };
}

Deno.test("the notifier sends READY=1 and each new status once", () => {
  const { notifier, clock, systemd } = startNotifier();
  let status = "Standby";

  clock.pass(2000);
  notifier.ready(() => status);
  status = "Primary";
  clock.pass(3000);

  assertEquals(systemd.received, ["STATUS=Starting", "STATUS=Standby", "READY=1", "STATUS=Primary"]);
});

Deno.test("a message that could not be sent is retried", () => {
  const { notifier, clock, systemd } = startNotifier();
  systemd.isBusy = true;
  notifier.ready(() => "Standby");
  systemd.isBusy = false;

  clock.pass(1000);

  assertEquals(systemd.received, ["STATUS=Standby", "READY=1"]);
});

Deno.test("a descriptor that could not be sent is retried before READY=1", () => {
  const { notifier, clock, systemd } = startNotifier();
  systemd.isBusy = true;
  notifier.storeDescriptor(3);
  notifier.ready(() => "Listening");

  systemd.isBusy = false;
  clock.pass(2000);

  assertEquals(systemd.received, ["FDSTORE=1", "STATUS=Listening", "READY=1"]);
});

Deno.test("a newline in a status cannot inject another assignment", () => {
  const { notifier, systemd } = startNotifier();
  notifier.show("A peer says\nMAINPID=1");

  assertEquals(systemd.received, ["STATUS=A peer says MAINPID=1"]);
});

Deno.test("only this process's watchdog is pinged, until the notifier is disposed of", () => {
  const cases: [env: Environment, pingsInTwoSeconds: number][] = [
    [{}, 0],
    [{ WATCHDOG_USEC: "0" }, 0],
    [{ WATCHDOG_USEC: "2000000" }, 4],
    [{ WATCHDOG_USEC: "2000000", WATCHDOG_PID: "7" }, 4],
    [{ WATCHDOG_USEC: "2000000", WATCHDOG_PID: "8" }, 0],
  ];
  for (const [env, expected] of cases) {
    const { notifier, clock, systemd } = startNotifier(env);

    clock.pass(2000);
    notifier[Symbol.dispose]();
    clock.pass(2000);

    const pings = systemd.received.filter((line) => line === "WATCHDOG=1");
    assertEquals(pings.length, expected, JSON.stringify(env));
  }
});
