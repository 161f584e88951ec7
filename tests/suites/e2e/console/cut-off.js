/**
 * Describes each element that leaves the screen's width, or whose content does not fit into it.
 * @param {number} width The screen's, because a phone's browser widens its window to fit the page.
 */
export function cutOff(width) {
  const shown = [...document.body.querySelectorAll("*")].filter((it) => it.checkVisibility() && !it.closest("svg"));
  const cut = shown.filter((element) => {
    const { left, right } = element.getBoundingClientRect();
    const style = getComputedStyle(element);
    const hasBox = style.display !== "inline" && !(element instanceof HTMLInputElement);
    const isTooWide = hasBox && element.scrollWidth > element.clientWidth + 1;
    const isTooHigh = hasBox && /hidden|clip/.test(style.overflowY) && element.scrollHeight > element.clientHeight + 1;
    return left < 0 || right > width + 0.5 || isTooWide || isTooHigh;
  });
  return cut.map((element) => element.outerHTML.slice(0, 200));
}
