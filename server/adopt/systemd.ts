import { isAbsolute } from "node:path";
import { readCommandLine } from "../../base/mod.ts";
import { runOnMember } from "./machine.ts";
import type { PatroniService } from "./messages.ts";

const OWN_SERVICE = "pgraft.service";

function systemctl(...args: readonly string[]): Promise<string> {
  return runOnMember("systemctl", args);
}

async function showUnit(
  unit: string,
): Promise<Partial<Record<string, string>>> {
  const text = await systemctl("show", unit);
  return Object.fromEntries(
    [...text.matchAll(/^(\w+)=(.*)$/gm)].map((
      [, name, value],
    ) => [name, value]),
  );
}

async function runningPatroni(): Promise<string> {
  const text = await systemctl(
    "list-units",
    "--plain",
    "--no-legend",
    "--type=service",
    "--state=running",
    "*patroni*",
  );
  const [only, ...more] = text.match(/^\S+/gm) ?? [];
  if (only !== undefined && more.length === 0) return only;
  throw new Error(
    only === undefined
      ? "No service of Patroni runs: start it, or name it with --patroni-service"
      : "Several services of Patroni run: name one with --patroni-service",
  );
}

/** Finds Patroni's service, and the file and the user that it runs with. */
export async function findPatroniService(
  given: string | null,
): Promise<PatroniService> {
  const service = given ?? await runningPatroni();
  const { MainPID, User, KillMode, UnitFileState } = await showUnit(service);
  const file = readCommandLine(Number(MainPID)).findLast((word) => word !== "");
  if (file === undefined) throw new Error(`${service} does not run: start it`);
  if (!User || !isAbsolute(file)) {
    throw new Error(
      `${service} must have User=, and the full path of patroni.yml as its last argument: systemctl edit ${service}`,
    );
  }
  if (KillMode !== "process") {
    throw new Error(
      `Stopping ${service} would kill PostgreSQL: set KillMode=process with systemctl edit ${service}`,
    );
  }
  return { service, file, user: User, isEnabled: UnitFileState === "enabled" };
}

/** Returns a function that says why pgraft's service could not run a data directory. */
export async function inspectOwnService(
  user: string,
): Promise<(dataDir: string) => string[]> {
  const unit = await showUnit(OWN_SERVICE);
  if (unit.LoadState !== "loaded") {
    throw new Error(
      `${OWN_SERVICE} is missing or masked: install pgraft's package`,
    );
  }
  if (unit.MainPID !== "0" || unit.UnitFileState === "enabled") {
    throw new Error(
      `${OWN_SERVICE} runs or is enabled: systemctl disable --now pgraft`,
    );
  }
  if (unit.User !== user) {
    throw new Error(
      `Patroni runs as ${user}: set User=${user} with systemctl edit pgraft`,
    );
  }
  const shielded = {
    ProtectHome: /^\/(home|root)\//,
    ProtectSystem: /^\/(usr|etc)\//,
  };
  return (dataDir) =>
    Object.entries(shielded).filter(([name, paths]) =>
      unit[name] !== "no" && paths.test(dataDir)
    ).map(([name]) =>
      `${OWN_SERVICE} may not write ${dataDir}: set ${name}=no with systemctl edit pgraft`
    );
}

/** Stops Patroni so that no reboot starts it. */
export async function disablePatroni(
  { service }: PatroniService,
): Promise<void> {
  await systemctl("disable", service);
  // A mask also holds against packages and other units. A unit that is a file in /etc cannot get one.
  const { FragmentPath, Id } = await showUnit(service);
  await systemctl("stop", service);
  if (FragmentPath !== `/etc/systemd/system/${Id}`) {
    await systemctl("mask", service);
  }
  await runOnMember("sync", ["--file-system", "/etc/systemd/system"]);
  const { MainPID, UnitFileState, WantedBy, RequiredBy } = await showUnit(
    service,
  );
  const isOff = UnitFileState === "masked" || !(WantedBy || RequiredBy);
  if (MainPID === "0" && isOff) return;
  throw new Error(
    `${service} still runs, or another unit would start it: see systemctl list-dependencies --reverse ${service}`,
  );
}

/** Undoes {@linkcode disablePatroni}. */
export async function enablePatroni(
  { service, isEnabled }: PatroniService,
): Promise<void> {
  await systemctl("unmask", service);
  if (isEnabled) await systemctl("enable", service);
  await systemctl("start", service);
}

/** Starts the node, now and at every boot. */
export async function enableOwnService(): Promise<void> {
  await systemctl("enable", "--now", OWN_SERVICE);
}
