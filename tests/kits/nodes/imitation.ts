/** Returns a script after which Deno describes itself differently, as a compiled binary or another platform would. */
export function imitateRuntime(build: Partial<typeof Deno.build>, execPath = Deno.execPath()): string {
  return `
Object.defineProperty(Deno, "build", { value: { ...Deno.build, ...${JSON.stringify(build)} } });
Object.defineProperty(Deno, "execPath", { value: () => ${JSON.stringify(execPath)} });
`;
}
