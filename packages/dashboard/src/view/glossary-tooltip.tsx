// Tooltips that explain glossary terms.

import { GLOSSARY, type GlossaryKey, splitAtGlossaryTerms } from '@understudy/core/cluster';
import type { JSX, TargetedEvent } from 'preact';
import { useId, useRef } from 'preact/hooks';

/** Minimum distance between a tooltip and the edge of the window. */
const WINDOW_MARGIN_PX = 8;
const TOOLTIP_WIDTH_PX = 260;

/** A glossary word that shows its definition on hover, touch or keyboard focus. */
export function GlossaryTerm({
  glossaryKey,
  children,
}: {
  readonly glossaryKey: GlossaryKey;
  readonly children: string;
}): JSX.Element {
  const id = useId();
  const tooltip = useRef<HTMLSpanElement>(null);
  // Position the tooltip relative to the window, because a member's card would clip a tooltip that overflows the card.
  const positionTooltip = ({ currentTarget }: TargetedEvent<HTMLElement>): void => {
    const { left, bottom } = currentTarget.getBoundingClientRect();
    const { style } = tooltip.current!;
    style.left = `${Math.max(WINDOW_MARGIN_PX, Math.min(left, window.innerWidth - TOOLTIP_WIDTH_PX - WINDOW_MARGIN_PX))}px`;
    style.top = `${bottom}px`;
  };
  return (
    <span class="word">
      <button
        type="button"
        class="word-name"
        aria-describedby={id}
        onPointerEnter={positionTooltip}
        onFocus={positionTooltip}
      >
        {children}
      </button>
      <span role="tooltip" id={id} ref={tooltip} style={{ width: `${TOOLTIP_WIDTH_PX}px` }}>
        {GLOSSARY[glossaryKey]}
      </span>
    </span>
  );
}

/** Renders a text with a tooltip on the first occurrence of each glossary term. */
export function TextWithGlossary({ text }: { readonly text: string }): JSX.Element {
  return (
    <>
      {splitAtGlossaryTerms(text).map((part, i) =>
        part.glossaryKey === null ? (
          part.text
        ) : (
          <GlossaryTerm key={`${i} ${part.glossaryKey}`} glossaryKey={part.glossaryKey}>
            {part.text}
          </GlossaryTerm>
        ),
      )}
    </>
  );
}
