import { timestampDate, type Timestamp } from "@bufbuild/protobuf/wkt";
import type { VNode } from "preact";

import { ago, UNKNOWN } from "../format";
import { useNow } from "../live";

/** A time relative to now, with the exact one as its tooltip. */
export function Ago({ at }: { at: Timestamp | undefined }): VNode {
  const now = useNow();
  if (at === undefined) return <>{UNKNOWN}</>;
  const date = timestampDate(at);
  return (
    <time dateTime={date.toISOString()} title={date.toString()}>
      {ago((now - date.getTime()) / 1000)}
    </time>
  );
}
