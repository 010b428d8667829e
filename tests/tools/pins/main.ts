import manifest from "../../../pg/embedded/deno.json" with { type: "json" };

const NPM_TIMEOUT_MS = 60_000;
const { compare } = new Intl.Collator("en", { numeric: true });

/** Returns the newest published version of each major that is ahead of its pin, or of all pins. */
import { print } from "../../kits/base/print.ts";
export function newerThanPins(pinned: readonly string[], published: readonly string[]): string[] {
  const byMajor = (versions: readonly string[]): Map<number, string> =>
    new Map(versions.toSorted(compare).map((one) => [parseInt(one, 10), one]));
  const pins = byMajor(pinned);
  const newest = pinned.toSorted(compare).at(-1) ?? "";
  return [...byMajor(published)].filter(([major, one]) => compare(one, pins.get(major) ?? newest) > 0).map((
    [, version],
  ) => version);
}

async function publishedVersions(name: string): Promise<string[]> {
  const { success, stdout } = await new Deno.Command("npm", {
    args: ["view", name, "versions", "--json"],
    stderr: "inherit",
    signal: AbortSignal.timeout(NPM_TIMEOUT_MS),
  }).output();
  if (!success) throw new Error(`npm did not list the versions of ${name}`);
  return JSON.parse(new TextDecoder().decode(stdout));
}

async function findNewerPackages(): Promise<string[]> {
  const packages = Map.groupBy(
    Object.values(manifest.imports),
    (pin) => pin.slice("npm:".length, pin.lastIndexOf("@")),
  );
  const found: string[] = [];
  for (const [name, pins] of packages) {
    const pinned = pins.map((pin) => pin.slice(pin.lastIndexOf("@") + 1));
    const newer = newerThanPins(pinned, await publishedVersions(name));
    found.push(...newer.map((version) => `${name}@${version}`));
  }
  return found;
}

if (import.meta.main) {
  const newer = await findNewerPackages();
  const lines = newer.length === 0 ? ["The pins are the newest on npm"] : [
    ...newer.map((one) => `Newer than the pins: ${one}`),
    "Edit pg/embedded/deno.json and docs/operate/processes.md, and run deno install --lockfile-only in pg/embedded",
  ];
  print(`${lines.join("\n")}`);
  Deno.exitCode = newer.length === 0 ? 0 : 1;
}
