import { assertEquals } from "@std/assert";
import { parseHba } from "./hba.ts";

function addressKindOf(address: string): string | undefined {
  return parseHba(`host all all ${address} trust`)[0]?.address.kind;
}

Deno.test("an address with an invalid prefix length is unknown", () => {
  for (const address of ["10.0.0.0/abc", "10.0.0.0/", "10.0.0.0/-1", "10.0.0.0/1.5", "10.0.0.0/33", "::1/129"]) {
    assertEquals(addressKindOf(address), "unknown", address);
  }
});

Deno.test("a prefix length may range from zero to the size of the address", () => {
  for (const address of ["0.0.0.0/0", "10.0.0.0/+8", "10.0.0.1/32", "::/0", "::1/128"]) {
    assertEquals(addressKindOf(address), "network", address);
  }
});
