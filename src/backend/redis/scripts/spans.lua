-- Shared by the scripts that remember earlier expiries. The model is `protocol::writes::History`.

-- Merges the two spans around the pause that is shortest for its age. `spans` are in chronological order, and each has
-- a `first` and a `last` time. Returns the span that has grown, and the span that was removed.
local function merge_closest_spans(spans, now)
  local best_index, least_weight = 2, math.huge
  for index = 2, #spans do
    local pause_end = spans[index].first
    local weight = (pause_end - spans[index - 1].last) / (math.max(now - pause_end, 0) + 1000000)
    if weight < least_weight then
      best_index, least_weight = index, weight
    end
  end

  local grown, removed = spans[best_index - 1], table.remove(spans, best_index)
  grown.last = removed.last
  return grown, removed
end
