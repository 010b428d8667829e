/** A value, and since when it has been the same. */
export interface Since<T> {
  readonly value: T;
  readonly sinceMs: number;
}

/** Returns `last` while the value is the same; otherwise the new value, dated now. */
export function noteValue<T>(
  last: Since<T>,
  value: T,
  nowMs: number,
): Since<T> {
  return last.value === value ? last : { value, sinceMs: nowMs };
}
