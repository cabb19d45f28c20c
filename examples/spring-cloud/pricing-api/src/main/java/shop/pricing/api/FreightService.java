package shop.pricing.api;

/** Served with the Triple protocol. */
public interface FreightService {
    /** The cost of shipping a parcel, in fen. */
    long freight(int grams);
}
