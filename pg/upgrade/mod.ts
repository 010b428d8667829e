export * from "./upgrade.ts";
