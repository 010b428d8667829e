import { assert, assertEquals } from "@std/assert";
import { type ManualClock, manualClock } from "../../tests/kits/raft/http/clock_kit.ts";
import type { Environment } from "./config/sources.ts";
import { type ServiceNotifier, startServiceNotifier } from "./service_notifier.ts";

interface Scene {
  readonly notifier: ServiceNotifier;
  readonly clock: ManualClock;
  readonly systemd: { readonly received: string[]; isBusy: boolean };
}

function start(env: Environment = {}): Scene {
  const clock = manualClock();
  const systemd: Scene["systemd"] = { received: [], isBusy: false };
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

Deno.test("systemd hears of the start and of each new status once", () => {
  const { notifier, clock, systemd } = start();
  let status = "Standby";
  clock.pass(2000);
  notifier.ready(() => status);
  status = "Primary";
  clock.pass(3000);
  assertEquals(systemd.received, ["STATUS=Starting", "STATUS=Standby", "READY=1", "STATUS=Primary"]);
});

Deno.test("a message that systemd did not take is sent again", () => {
  const { notifier, clock, systemd } = start();
  systemd.isBusy = true;
  notifier.ready(() => "Standby");
  systemd.isBusy = false;
  clock.pass(1000);
  assertEquals(systemd.received, ["STATUS=Standby", "READY=1"]);
});

Deno.test("a descriptor that systemd did not take is sent again, before the readiness notification", () => {
  const { notifier, clock, systemd } = start();
  systemd.isBusy = true;
  notifier.storeDescriptor(3);
  notifier.ready(() => "Listening");

  systemd.isBusy = false;
  clock.pass(2000);

  assertEquals(systemd.received, ["FDSTORE=1", "STATUS=Listening", "READY=1"]);
});

Deno.test("a status cannot carry another assignment", () => {
  const { notifier, systemd } = start();
  notifier.show("A peer says\nMAINPID=1");
  assertEquals(systemd.received, ["STATUS=A peer says MAINPID=1"]);
});

Deno.test("only this process's watchdog is pinged, until the notifier is disposed of", () => {
  const cases: [Environment, number][] = [
    [{}, 0],
    [{ WATCHDOG_USEC: "0" }, 0],
    [{ WATCHDOG_USEC: "2000000" }, 4],
    [{ WATCHDOG_USEC: "2000000", WATCHDOG_PID: "7" }, 4],
    [{ WATCHDOG_USEC: "2000000", WATCHDOG_PID: "8" }, 0],
  ];
  for (const [env, expected] of cases) {
    const { notifier, clock, systemd } = start(env);
    clock.pass(2000);
    notifier[Symbol.dispose]();
    clock.pass(2000);
    const pings = systemd.received.filter((line) => line === "WATCHDOG=1");
    assertEquals(pings.length, expected, JSON.stringify(env));
  }
});
