/**
 * `deno task gate fuzz/operators --debug`: two operators send random requests to a live cluster while nodes fail and clients write.
 *
 * - `--minutes N` sets the duration (1). At least 100 operations run
 * - `--seed N` repeats the same operations. Their outcomes depend on timing
 * - `--verbose` prints each operation as it completes, not only after a failure
 *
 * @module
 */
import { parseArgs } from "@std/cli/parse-args";
import { randomBelow, seededRandom, systemRandom } from "../../../base/mod.ts";
import { print } from "../../kits/base/print.ts";
import { withPgCluster } from "../../kits/postgres/mod.ts";
import { play } from "./play.ts";

const MIN_OPERATIONS = 100;
const MINUTE_MS = 60_000;

async function main(): Promise<void> {
  const given = parseArgs(Deno.args, { string: ["minutes", "seed"], boolean: ["verbose"] });
  const seed = Number(given.seed ?? randomBelow(systemRandom(), 2 ** 31));
  const lastMs = Number(given.minutes ?? 1) * MINUTE_MS;
  const lines: string[] = [];
  try {
    await withPgCluster({}, async (cluster) => {
      const { primary } = await cluster.settled();
      await primary.query("create table operated (number int); grant insert on operated to app");
      const endMs = performance.now() + lastMs;
      const count = await play({
        cluster,
        random: seededRandom(seed),
        goesOn: (done) => done < MIN_OPERATIONS || performance.now() < endMs,
        tell: (line) => {
          const time = new Date().toISOString().slice(11, 23);
          lines.push(`${time} ${line}`);
          if (given.verbose) print(`${time} ${line}`);
        },
      });
      print(`${count} operations: all as the answers said. Seed ${seed}`);
    });
  } catch (error) {
    print(`${lines.join("\n")}\n${Deno.inspect(error)}\nSeed ${seed}`);
    Deno.exitCode = 1;
  }
}

await main();
