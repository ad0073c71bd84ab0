"""The providers' published prices, in dollars per million units. A line's cost is therefore in millionths."""

GPT_4O = {
    "input": "2.50",
    "cache_read": "1.25",
    "output": "10",
    "priority_input": "4.25",
    "priority_cache_read": "2.125",
    "priority_output": "17",
    "searches": "10000",
    "file_searches": "2500",
}
PRICE_LIST = {
    "gpt-4o": GPT_4O,
    "gpt-4o-2024-08-06": GPT_4O,
    "gpt-5": {
        "input": "1.25",
        "cache_read": "0.125",
        "output": "10",
        "flex_input": "0.625",
        "flex_cache_read": "0.0625",
        "flex_output": "5",
    },
    "gpt-4o-audio-preview": {
        "input": "2.50",
        "cache_read": "2.50",
        "output": "10",
        "audio_input": "40",
        "audio_output": "80",
    },
    "gpt-4o-transcribe": {"input": "2.50", "cache_read": "2.50", "output": "10", "audio_input": "6"},
    "text-embedding-3-small": {"input": "0.02"},
    "tts-1": {"characters": "15"},
    "whisper-1": {"seconds": "100"},
    "claude-sonnet-4-6": {
        "input": "3",
        "cache_read": "0.30",
        "cache_write": "3.75",
        "cache_write_1h": "6",
        "output": "15",
        "us_input": "3.30",
        "us_output": "16.50",
        "searches": "10000",
    },
    "mistral-large-2411": {"input": "2", "cache_read": "2", "output": "6"},
    "geocoder": {"one": "5000"},
}
"""By model and item. A model without a discount for its cache has the price of its input there."""
