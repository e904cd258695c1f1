/**
 * Stores a subscription's position in the feed, so that it can resume after a restart. Each subscription needs its own.
 */
export interface Place {
  /** Returns the most recently saved text, or `null` if nothing has been saved yet. */
  load(): string | null | Promise<string | null>;
  /** Saves the text durably, so that it survives a crash of the host. */
  save(text: string): void | Promise<void>;
}
