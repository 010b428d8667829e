import { assertEquals } from "@std/assert";
import type { LocalPostgres } from "../ha/local_postgres.ts";
import { SyncWaiters } from "./service.ts";

Deno.test("one query answers all who asked before it began, and the next one comes after a pause", async () => {
  const looks: number[] = [];
  let nowMs = 1000;
  const instance = {
    query: (
      _text: string,
      _params: readonly unknown[],
      { connection }: { readonly connection: string },
    ): Promise<readonly { readonly pid: number }[]> => {
      assertEquals(connection, "waits");
      looks.push(nowMs);
      return Promise.resolve([{ pid: looks.length }]);
    },
  };
  const backends = new SyncWaiters({ instance } as unknown as LocalPostgres, {
    nowMs: () => nowMs,
    after: (ms, run) => {
      nowMs += ms;
      queueMicrotask(run);
      return { cancel: () => {} };
    },
  });
  const first = await Promise.all(Array.from({ length: 1000 }, () => backends.find()));
  assertEquals(new Set(first.flatMap((waiters) => [...waiters])), new Set([1]));
  assertEquals([...await backends.find()], [2]);
  assertEquals(looks, [1000, 1020]);
});

Deno.test("nobody waits on a node without PostgreSQL", async () => {
  const clock = { nowMs: () => 0, after: () => ({ cancel: () => {} }) };
  assertEquals(await new SyncWaiters(null, clock).find(), new Set());
});
