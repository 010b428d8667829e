/** Prints a line to stdout. */
export function print(line: string): void {
  printText(`${line}\n`);
}

/** Prints text as it is. The write is synchronous, so that the output of concurrent jobs does not interleave. */
export function printText(text: string): void {
  const bytes = new TextEncoder().encode(text);
  for (let offset = 0; offset < bytes.length;) {
    offset += Deno.stdout.writeSync(bytes.subarray(offset));
  }
}

/** {@linkcode print} for interfaces that expect a promise, such as the fault stand's. */
export function say(line: string): Promise<void> {
  print(line);
  return Promise.resolve();
}
