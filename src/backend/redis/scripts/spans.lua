-- Shared by the scripts that remember earlier expiries. The model is `protocol::writes::History`.

-- Merges the spans around the pause that is shortest for its age. `spans` are in the order of time, and each has a `first` and a `last`
-- time. Returns the span that has grown, and the removed one.
local function forget_pause(spans, now)
  local lightest, least = 2, math.huge
  for index = 2, #spans do
    local stop = spans[index].first
    local weight = (stop - spans[index - 1].last) / (math.max(now - stop, 0) + 1000000)
    if weight < least then
      lightest, least = index, weight
    end
  end

  local grown, removed = spans[lightest - 1], table.remove(spans, lightest)
  grown.last = removed.last
  return grown, removed
end
