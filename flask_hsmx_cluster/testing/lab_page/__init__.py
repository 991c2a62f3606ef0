"""The lab page: draws a pair, and lets people break it. The sample app also puts it in front of a real pair."""
