import { assertEquals } from "@std/assert";
import { InstanceError } from "../instance/mod.ts";
import {
  createPostgresPart,
  observePostgres,
  type WithPostgres,
} from "./observe_postgres.ts";

Deno.test("a restarted agent asks a silent PostgreSQL again until it counts as hung", async () => {
  let nowMs = 0;
  const instance = {
    postmaster: () => Promise.resolve({ pid: 1 }),
    isStarved: () => Promise.resolve(false),
    observe({ timeoutMs }: { readonly timeoutMs: number }): never {
      nowMs += timeoutMs;
      throw new InstanceError("timeout", "No answer");
    },
  };
  const agent = {
    options: { instance, clock: { nowMs: () => nowMs } },
    postgres: createPostgresPart(),
    reports: { lateness: { worstMs: 0 } },
    observed: { view: null },
    durable: { saved: {} },
  } as unknown as WithPostgres;
  assertEquals((await observePostgres(agent)).kind, "hung");
});
