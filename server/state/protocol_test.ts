import { assertEquals } from "@std/assert";
import type { MemberInfo } from "./members.ts";
import { commonProtocol } from "./protocol.ts";

function info(id: number, protocol?: number): [number, MemberInfo] {
  const member: MemberInfo = {
    id,
    name: `node${id}`,
    api: `10.0.0.${id}:8008`,
    kind: "data",
    version: "0.1.0",
    ...protocol === undefined ? {} : { protocol },
  };
  return [id, member];
}

const members = [{ id: 1 }, { id: 2 }, { id: 3 }];

Deno.test("commonProtocol() is that of the oldest member", () => {
  const table = new Map([info(1, 3), info(2, 2), info(3, 4)]);
  assertEquals(commonProtocol(table, members), 2);
});

Deno.test("commonProtocol() takes a member for the first version that has not said its own", () => {
  assertEquals(commonProtocol(new Map([info(1, 2), info(2)]), members), 1);
  assertEquals(commonProtocol(new Map([info(1, 2), info(2, 2)]), members), 1);
});

Deno.test("commonProtocol() does not count a node that is no member any more", () => {
  const table = new Map([info(1, 2), info(2, 2), info(3, 2), info(4)]);
  assertEquals(commonProtocol(table, members), 2);
});
